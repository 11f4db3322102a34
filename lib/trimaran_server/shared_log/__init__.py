"""Members over a shared log (hooks/order.py): the order of its entries, without links between members."""

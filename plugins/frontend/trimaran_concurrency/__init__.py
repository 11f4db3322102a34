"""etcd's Lock and Election services."""

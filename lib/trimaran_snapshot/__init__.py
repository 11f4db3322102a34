"""etcd's snapshot format (a bbolt database)."""

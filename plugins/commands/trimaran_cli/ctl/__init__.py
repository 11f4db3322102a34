"""Commands that call servers of trimaran or etcd, with etcdctl's arguments, output and exit codes."""

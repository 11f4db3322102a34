"""Client commands for trimaran and etcd servers, with etcdctl's arguments, output and exit codes."""

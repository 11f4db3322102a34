"""The benchmark command: etcd and trimaran alternately, on one machine, in one run. `python -m tests.benchmark`."""

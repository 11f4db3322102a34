"""The one line that gives a test suite its etcd."""

pytest_plugins = ["trimaran_testing.fixtures"]

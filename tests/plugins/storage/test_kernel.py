"""The kernel behaves the same with every built-in storage plugin. All other tests use the default one."""

from __future__ import annotations

from trimaran_testing.kernel import KernelContract


class TestMemory(KernelContract):
    storage = "memory"


class TestSqlite(KernelContract):
    storage, log_storage = "sqlite", "sqlite"


class TestLmdb(KernelContract):
    storage, log_storage = "lmdb", "lmdb"

from tests.plugins.storage.encrypted.conftest import key_file  # noqa: F401

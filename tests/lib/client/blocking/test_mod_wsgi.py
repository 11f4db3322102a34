"""Apache's mod_wsgi replaces `signal.signal` with a function that does nothing, and may run several interpreters."""

import pytest

from tests.lib.client.embedded.programs import run

pytestmark = [pytest.mark.long, pytest.mark.posix]


def test_node_is_restored_and_serves_although_handlers_cannot_be_set(tmp_path):
    program = """
        import os, shutil, signal, trimaran
        signal.signal = lambda number, handler: handler
        os.mkdir("backup")
        for _ in range(2):
            with trimaran.open_node_blocking(data_dir="data", backup_url="backup", backup_restore=True) as node:
                with node.lock("locks/visits"):
                    print(node.increment("visits"))
            shutil.rmtree("data")
    """
    assert run(program, tmp_path) == ["1", "2"]


def test_failed_import_in_a_further_interpreter_names_the_directive(tmp_path):
    program = """
        import sys, types
        sys.modules["mod_wsgi"] = types.SimpleNamespace(application_group="shop.example|/admin")
        sys.modules["trimaran.api.services"] = None  # its import fails, as that of a compiled module does there
        try:
            import trimaran
        except ImportError as error:
            print(error)
    """
    [error] = run(program, tmp_path)
    assert "WSGIApplicationGroup %{GLOBAL}" in error

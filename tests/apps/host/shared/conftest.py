import pytest

from tests.apps.host.shared.hosts import until
from tests.lib.client.conftest import anyio_backend  # noqa: F401
from trimaran_host.shared import decision


@pytest.fixture
def declined(monkeypatch):
    """Waits until a program of this process has had its chance to replace a host that nobody depends on, and has not."""

    def is_due(facts, me, real=decision._is_due):
        verdict = real(facts, me._replace(waited_s=1e9))
        verdicts.extend([] if facts.is_in_use else [verdict])
        return real(facts, me)

    def wait():
        with monkeypatch.context() as patched:
            verdicts.clear()
            patched.setattr(decision, "_is_due", is_due)
            assert not until(lambda: verdicts)[0]

    verdicts = []
    return wait

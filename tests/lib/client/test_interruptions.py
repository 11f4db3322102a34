"""A watch that cannot reconnect says so."""

import trimaran
from tests.lib.client.blocking.ends import until
from tests.lib.client.proxy import Proxy
from trimaran_client.remote import persistent_stream


def test_each_lasting_interruption_is_logged_once(trimaran_url, caplog, monkeypatch):
    def warnings():
        return caplog.text.count("the Watch stream is interrupted")

    monkeypatch.setattr(persistent_stream, "REPORT_AFTER_S", 0)
    with (
        Proxy(int(trimaran_url.rpartition(":")[2])) as proxy,
        trimaran.connect_blocking(proxy.url, dial_timeout_s=60) as client,
        client.watch("interrupted") as watch,
    ):
        for count in (1, 2):
            proxy.reset()
            until(lambda count=count: warnings() >= count)
            with trimaran.connect_blocking(trimaran_url) as writer:
                writer.put("interrupted", b"")
            next(watch)
            assert warnings() == count

"""The temporary file of a snapshot."""

import os

from trimaran.disk import paced


def test_file_has_no_name_and_is_synced_while_it_grows(tmp_path, monkeypatch):
    synced_at = []
    monkeypatch.setattr(paced, "fsync_data", lambda fd: synced_at.append(os.fstat(fd).st_size))
    data = os.urandom(paced.SYNC_BYTES // 2)
    with paced.paced_temporary_file(tmp_path) as file:
        for _ in range(21):
            file.write(data)
        file.seek(0)
        assert file.read() == 21 * data
        assert list(tmp_path.iterdir()) == []
    assert file.closed
    assert synced_at == [n * paced.SYNC_BYTES for n in range(1, 11)]

"""Combined requests fit the server's limits."""

from random import Random

import pytest

from tests import servers
from trimaran import Put, connect, errors
from trimaran_client.data.batching import Batcher
from trimaran_client.recipes.mirror import Copy

pytestmark = pytest.mark.anyio


def test_default_limits_apply_before_anything_is_sent():
    batcher = Batcher(int)
    assert batcher.first([400_000, 1_300_000]) == [400_000]
    assert batcher.first([400_000, 1_000_000]) == [400_000, 1_000_000]
    assert batcher.first([9_000_000, 1]) == [9_000_000]
    assert len(batcher.first([1] * 129)) == 128
    assert not batcher.shrink([1, 2], errors.NoSpace())


@pytest.mark.parametrize("seed", range(10))
async def test_lower_limits_are_learned_from_a_few_refusals(seed):
    chance = Random(seed)
    ops_max, bytes_max = chance.choice([1, 7, 100]), chance.choice([1_000, 50_000])
    sizes = [chance.randrange(1_001) for _ in range(3_000)]
    batcher, sent, refused = Batcher(int), [], []

    async def send(batch):
        if len(batch) > ops_max or sum(batch) > bytes_max:
            refused.append(batch)
            raise errors.TooManyOps() if len(batch) > ops_max else errors.RequestTooLarge()

    while len(sent) < len(sizes):
        sent += (await batcher.send_first(sizes[len(sent) :], send))[0]
    assert sent == sizes
    assert len(refused) <= 12


@pytest.mark.long
@pytest.mark.parametrize("server", ["trimaran", "etcd"])
async def test_mirror_fits_a_destination_with_lower_limits(server, trimaran_url, tmp_path):
    flags = ("--max-txn-ops", "10", "--max-request-bytes", "20000")
    with servers.running(getattr(servers, server)(tmp_path, *flags)) as there:
        async with connect(trimaran_url) as whole, connect(there.url) as destination:
            source = whole.namespace(tmp_path.name + "/")
            async with Copy(source, destination) as copying:
                for sizes in ([1] * 100, [15_000] * 60, [2] * 100, [3] * 10):
                    written = await source.txn(success=[Put(f"k{n}", bytes(size)) for n, size in enumerate(sizes)])
                    while (await anext(copying)).revision < written.revision:
                        pass
                    ours, theirs = await source.get_prefix(""), await destination.get_prefix("")
                    assert [(kv.key, kv.value) for kv in theirs] == [(kv.key, kv.value) for kv in ours]
                assert len({kv.mod_revision for kv in theirs if len(kv.value) == 3}) == 1  # it fits, so it is not split
                await source.put("huge", bytes(30_000))
                for _ in range(2):
                    with pytest.raises(errors.RequestTooLarge, match="the key b'huge'"):
                        await anext(copying)

"""State wrappers that were written before `read_revisions` and `index_records` are never bypassed."""

import pytest

from trimaran.client import open_node_blocking
from trimaran.hooks.wrapper import ForwardingState, Wrapper, WrapperPlugin
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision


def mirrored(record):
    main, sub, key, *numbers, wire = record.fields()
    return Revision(main, sub, key[::-1], *numbers, wire[::-1])


class Mirroring:
    """Stores keys and records backwards."""

    def commit(self, batch):
        changed = WriteBatch()
        changed.add([mirrored(record) for record in batch.revisions])
        changed.dropped, changed.pairs = batch.dropped, batch.pairs
        self.inner.commit(changed)

    def revision(self, main, sub):
        wire = self.inner.revision(main, sub)
        return wire and wire[::-1]

    def revisions(self, start, limit):
        return [mirrored(record) for record in self.inner.revisions(start, limit)]


class Overriding(Mirroring, ForwardingState):
    pass


class Delegating(Mirroring):
    def __init__(self, inner):
        self.inner = inner

    def __getattr__(self, name):
        return getattr(self.inner, name)


@pytest.mark.parametrize("state_type", [Overriding, Delegating])
def test_evicted_values_and_the_index_are_read_through_the_wrapper(tmp_path, state_type):
    class Wrapping(Wrapper):
        def wrap_state(self, state):
            return state_type(state)

    plugin = WrapperPlugin("mirroring", "stores records backwards", lambda _: Wrapping(), changes_format=True)
    settings = {"data_dir": tmp_path, "wrappers": [plugin], "value_cache_bytes": 300}
    values = {b"key %02d" % n: b"value %d" % n * 10 for n in range(20)}
    with open_node_blocking(**settings) as node:
        for key, value in values.items():
            node.put(key, value)
    with open_node_blocking(**settings) as node:
        assert {kv.key: kv.value for kv in node.get_prefix("").kvs} == values
        assert {key: node.get(key).value for key in values} == values

"""An entry whose read of the store fails is not applied at all."""

import pytest

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.hooks.storage import StorageError
from trimaran.hooks.wrapper import ForwardingState
from trimaran.state.entry import Kind, encode_entry
from trimaran.state.machine import Machine
from trimaran_memory.state import MemoryState


class Flaky(ForwardingState):
    fails = False

    def revision(self, main, sub):
        if self.fails:
            raise StorageError("Input/output error")
        return self.inner.revision(main, sub)


def after_a_put(**request):
    first = pb.RequestOp(request_put=pb.PutRequest(key=b"first", value=b"written before the read"))
    return Kind.TXN, pb.TxnRequest(success=[first, pb.RequestOp(**request)])


ENTRIES = {
    "put with prev_kv": (Kind.PUT, pb.PutRequest(key=b"k", value=b"new", prev_kv=True)),
    "put that keeps the value": (Kind.PUT, pb.PutRequest(key=b"k", ignore_value=True)),
    "delete with prev_kv": (Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k", prev_kv=True)),
    "comparison": (Kind.TXN, pb.TxnRequest(compare=[pb.Compare(key=b"k", target=pb.Compare.VALUE, value=b"old")])),
    "range after a put": after_a_put(request_range=pb.RangeRequest(key=b"k")),
    "delete after a put": after_a_put(request_delete_range=pb.DeleteRangeRequest(key=b"k", prev_kv=True)),
}


@pytest.mark.parametrize("raised", [StorageError, errors.NoLeader])
@pytest.mark.parametrize("name", ENTRIES)
def test_nothing_of_the_entry_is_visible_or_saved(name, raised):
    state = Flaky(MemoryState())
    machine = Machine(state, value_cache_bytes=1)
    list(machine.load_slices())
    machine.apply(1, 1, encode_entry(Kind.PUT, 1, pb.PutRequest(key=b"k", value=b"old").SerializeToString()))
    state.commit(batch := machine.take_batch())
    machine.store.committed(batch)
    machine.take_changes()
    if raised is errors.NoLeader:  # as in a member, which must not take it for a refusal of the request
        machine.store.pending.on_failure = lambda _: errors.NoLeader()
    kind, request = ENTRIES[name]
    state.fails = True
    with pytest.raises(raised):
        machine.apply(2, 2, encode_entry(kind, 2, request.SerializeToString()))
    state.fails = False
    assert (machine.applied_index, machine.applied_term, machine.store.revision) == (1, 1, 2)
    assert [pb.KeyValue.FromString(wire).value for wire in machine.store.range(b"\0", b"\0").kvs] == [b"old"]
    assert (bool(machine.take_batch()), machine.take_changes()) == (False, [])

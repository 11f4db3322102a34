"""After a commit of the state has failed, the work that was waiting behind it does not use the store."""

from unittest.mock import Mock

from tests.kernel.member.plain import PlainMember
from trimaran.api.messages import PutRequest
from trimaran.hooks.storage import StorageError
from trimaran.hooks.wrapper import ForwardingState
from trimaran.runtime.base.jobs import StoreJobs
from trimaran.runtime.base.worker import result_of
from trimaran.runtime.storage.persistence import Persistence
from trimaran.runtime.storage.spool import Spool
from trimaran.runtime.storage.stores import StoreWork


class FailsOnce(ForwardingState):
    """Like a wrapper whose key service was unreachable for a moment."""

    commits = 0

    def commit(self, batch):
        self.commits += 1
        if self.commits == 1:
            raise StorageError("unreachable")
        self.inner.commit(batch)


class Queue(list):
    def submit(self, job, done, *, short=False):
        self.append((job, done))


def test_later_batch_is_not_committed_and_no_snapshot_is_taken():
    plain, jobs, owner, snapshots = (
        PlainMember(),
        Queue(),
        Mock(**{"store_failed.return_value": None, "wake.return_value": None}),
        [],
    )
    stores = StoreJobs(Mock(), FailsOnce(plain.store), jobs, jobs, jobs)
    persistence = Persistence(plain.member, stores, owner)
    plain.commit = Mock()  # only the persistence saves
    for key in (b"lost", b"later"):
        plain.call("/etcdserverpb.KV/Put", PutRequest(key=key))
        persistence.flush_state()
    StoreWork(stores, Spool(None), persistence).open_snapshot(snapshots.append)
    assert len(jobs) == 3
    for done, result in [(done, result_of(job)) for job, done in jobs]:
        done(result)
    assert stores.state.commits == 1
    assert [type(each) for each in snapshots] == [StorageError]
    assert {str(call.args[1]) for call in owner.store_failed.call_args_list} == {"unreachable"}

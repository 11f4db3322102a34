"""An archive that is written without a member, from entries with chosen times, and every state that they led to."""

from contextlib import nullcontext

from trimaran.api import messages as pb
from trimaran.mvcc.hash import hash_kv
from trimaran.order import Entry, EntryKind
from trimaran.state import auth, leases
from trimaran.state.cluster_version import Step
from trimaran.state.dump import dump
from trimaran.state.entry import Kind, encode_entry, encode_expiry, encode_leader_only
from trimaran.state.machine import Machine
from trimaran.state.version import VERSIONS
from trimaran_backup.catalog import only_catalog
from trimaran_backup.directory import Directory
from trimaran_backup.files import LINK_BYTES, write_file, write_head
from trimaran_backup.inspection import Inspector, no_progress
from trimaran_backup.names import ArchiveFile, FileKind, FolderName
from trimaran_backup.replay import rebuilt
from trimaran_memory.state import MemoryState
from trimaran_support.journal import Point, encode_entries, fingerprint

NOON = 1_800_000_000


def loaded(state):
    machine = Machine(state)
    list(machine.load_slices())
    return machine


def contents(state):
    """What a restore must reproduce."""
    machine = loaded(state)
    store = machine.store
    buckets = {name: list(state.scan(name)) for name in (leases.BUCKET, auth.USERS_BUCKET, auth.ROLES_BUCKET)}
    return store.revision, hash_kv(store), store.range(b"\0", b"\0").kvs, buckets


def inspector(path, keys=None, clock=None):
    return Inspector(only_catalog(Directory(path), clock), keys, ahead=0)


def rebuilt_from(path, target, keys=None, clock=None):
    with rebuilt(inspector(path, keys, clock), target, lambda: nullcontext(MemoryState()), no_progress) as found:
        return found


def replayed(path, target, keys=None):
    return rebuilt_from(path, target, keys).state


class Made:
    """`by_revision` has the last state at each revision, `by_second` that before each second, `by_index` every one."""

    def __init__(self, path, *, folder_id="0000000a", key=None, request_id=1):
        self.folder_id, self.key, self.request_id = folder_id, key, request_id
        name = str(FolderName(1, 0xC1, folder_id))
        self.path, self.folder = path / name, Directory(path).folder(name)
        self.folder.make()
        self.state = MemoryState()
        self.machine = loaded(self.state)
        self.entries, self.by_revision, self.by_second, self.by_index = [], {}, {}, {}
        self.second, self.archived, self.archiver_offset_s = NOON, 0, 0
        self.log(Kind.CLUSTER_VERSION, Step(VERSIONS[0], VERSIONS[-1]).encode())
        self.skip()
        self.snapshot()
        self.head()

    def log(self, kind, body, second=None):
        data = encode_entry(kind, self.request_id, body, second=second or self.second)
        entry = Entry(1, len(self.entries) + 1, EntryKind.NORMAL, data)
        self.entries.append(entry)
        machine = self.machine
        machine.apply(entry.index, entry.term, data)
        while machine.compaction_step(100):
            pass
        batch = machine.take_batch()
        self.state.commit(batch)
        machine.store.committed(batch)
        self.by_revision[machine.store.revision] = self.by_index[entry.index] = contents(self.state)
        return machine.store.revision

    def put(self, key=b"k", lease=0, second=None):
        request = pb.PutRequest(key=key, value=b"value %d" % len(self.entries), lease=lease)
        return self.log(Kind.PUT, request.SerializeToString(), second)

    def grant(self, lease):
        self.log(Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=60).SerializeToString())

    def expire(self, *expired):
        body = encode_leader_only(1, len(self.entries), Kind.LEASE_EXPIRE, encode_expiry(1, expired))
        return self.log(Kind.LEADER_ONLY, body)

    def tick(self):
        self.second += 1
        self.by_second[self.second] = contents(self.state)

    def _file(self, kind, first_index):
        end = Point(
            len(self.entries),
            self.machine.store.revision,
            self.second + self.archiver_offset_s,
            fingerprint(self.entries[-1]),
            self.machine.times.last,
        )
        key_id = self.key.id if self.key and kind is not FileKind.HEAD else ""
        return ArchiveFile(kind, first_index, end, self.folder_id, key_id)

    def _write(self, file, body):
        write_file(self.folder, file, body, self.key)
        return self.path / str(file)

    def snapshot(self):
        snapshot = self.state.snapshot()
        body = b"".join(dump(snapshot))
        snapshot.close()
        return self._write(self._file(FileKind.SNAPSHOT, len(self.entries)), body)

    def changes(self, overlap=0):
        """Archive the new entries, and `overlap` older ones. Returns the file, if there are any."""
        after, path = max(1, self.archived - overlap), None
        if after < len(self.entries):
            body = fingerprint(self.entries[after - 1]).to_bytes(LINK_BYTES) + encode_entries(self.entries[after:])
            path = self._write(self._file(FileKind.CHANGES, after + 1), body)
        self.skip()
        self.head()
        return path

    def skip(self):
        self.archived = len(self.entries)

    def head(self):
        write_head(self.folder, self._file(FileKind.HEAD, len(self.entries)))

    def rounds(self, count):
        """A put and a file per second. Returns the files."""
        files = []
        for _ in range(count):
            self.put()
            self.tick()
            files.append(self.changes())
        return files

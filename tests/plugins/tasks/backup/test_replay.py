"""Restoring points from an archive's files, whole or not: the right state, or an error that names the cause."""

import shutil
from random import Random

import pytest

from tests.plugins.tasks.backup.made import NOON, Made, contents, loaded, replayed
from trimaran.api import messages as pb
from trimaran.state.entry import Kind
from trimaran_backup.catalog import Catalog, Target
from trimaran_backup.errors import ArchiveError
from trimaran_encrypted import Keyring
from trimaran_encrypted.cipher import new_key
from trimaran_encrypted.key_file import KeyFile, write_key_file


def random_archive(path, chance):
    made = Made(path)
    for step in range(120):
        key, lease, revision = b"k%d" % chance.randrange(6), chance.randrange(1, 4), made.machine.store.revision
        two_puts = [pb.RequestOp(request_put=pb.PutRequest(key=each, value=b"t")) for each in (key, b"other")]
        requests = {
            Kind.DELETE_RANGE: pb.DeleteRangeRequest(key=key, range_end=b"k9"),
            Kind.TXN: pb.TxnRequest(success=two_puts),
            Kind.LEASE_REVOKE: pb.LeaseRevokeRequest(ID=lease),
            Kind.COMPACT: pb.CompactionRequest(revision=chance.randint(1, revision)),
            Kind.ROLE_ADD: pb.AuthRoleAddRequest(name=f"role {step}"),
        }
        match chance.choice([*requests, "put", "put", "leased", "leased", "grant", "grant", "expire", "tick", "tick"]):
            case "put" | "leased" as choice:
                made.put(key, lease * (choice == "leased"))
            case "grant":
                made.grant(lease)
            case "expire":
                made.expire(lease)
            case "tick":
                made.tick()
            case kind:
                made.log(kind, requests[kind].SerializeToString())
        if chance.random() < 0.2:
            made.changes(overlap=chance.choice([0, 0, 3]))
        if chance.random() < 0.03:
            made.snapshot()
    made.tick()
    made.changes()
    return made


@pytest.mark.parametrize("seed", range(8))
def test_every_revision_and_every_second_is_restored_exactly(tmp_path, seed):
    made = random_archive(tmp_path, Random(seed))
    for revision, state in made.by_revision.items():
        assert contents(replayed(tmp_path, Target(revision=revision))) == state, revision
    for second, state in made.by_second.items():
        assert contents(replayed(tmp_path, Target(second=second))) == state, second
    assert contents(replayed(tmp_path, Target())) == contents(made.state)


@pytest.mark.parametrize("seed", range(8))
def test_lost_or_damaged_file_never_gives_a_wrong_state(tmp_path, seed):
    chance = Random(seed)
    made, refused = random_archive(tmp_path, chance), 0
    expected = {Target(revision=each): state for each, state in made.by_revision.items()}
    expected |= {Target(second=each): state for each, state in made.by_second.items()}
    for path in sorted(made.path.iterdir()):
        whole = path.read_bytes()
        at = chance.randrange(len(whole))
        path.unlink()
        if damaged := chance.choice([None, whole[:at], whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]]):
            path.write_bytes(damaged)
        for target, state in [(Target(), contents(made.state)), *chance.sample(list(expected.items()), 6)]:
            try:
                found = contents(replayed(tmp_path, target))
            except ArchiveError:
                refused += 1
            else:
                # Without the next file, a revision may lack what came later without a revision, such as a new role.
                assert found == state or (target.revision and not damaged and found[0:3:2] == state[0:3:2]), target
        path.write_bytes(whole)
    assert refused > 10


def test_revision_inside_an_expiry_keeps_the_leases_that_expired_after_it(tmp_path):
    made = Made(tmp_path)
    for lease in (1, -2, 3):
        made.grant(lease)
        before = made.put(b"%d" % lease, lease)
    assert made.expire(1, -2, 3) == before + 3
    made.changes()
    for expired, left in enumerate([[1, -2, 3], [-2, 3], [3], []]):
        machine = loaded(replayed(tmp_path, Target(revision=before + expired)))
        assert machine.store.revision == before + expired
        assert {lease.id: lease.keys for lease in machine.lessor.all()} == {each: {b"%d" % each} for each in left}


@pytest.mark.parametrize("seed", range(6))
def test_time_gives_the_same_revision_as_the_cluster_whatever_the_clocks_do(tmp_path, seed):
    made, chance = Made(tmp_path), Random(seed)
    for step in range(60):
        proposed = made.second + chance.choice([0, 0, 1, -1, 5, -3600])
        if chance.random() < 0.7:
            made.put(second=proposed)
        else:
            made.log(Kind.ROLE_ADD, pb.AuthRoleAddRequest(name=f"{step}").SerializeToString(), proposed)
        made.archiver_offset_s = chance.choice([0, 0, -1, -30, 3600])
        chance.choice([made.tick, made.tick, made.changes, made.changes, made.snapshot])()
    made.archiver_offset_s = 0
    made.rounds(8)
    for second in range(NOON + 1, made.second + 1):
        expected = made.machine.times.revision_at(second, made.machine.store.revision)
        assert contents(replayed(tmp_path, Target(second=second)))[0] == expected, second


def test_time_is_refused_while_a_clock_that_was_far_ahead_has_stopped_the_times(tmp_path):
    made = Made(tmp_path)
    made.rounds(1)
    made.put(second=NOON + 9999)
    made.changes()
    made.rounds(3)
    assert contents(replayed(tmp_path, Target(second=NOON + 1))) == made.by_second[NOON + 1]
    with pytest.raises(ArchiveError, match="clock was wrong: revision 3 has the time"):
        replayed(tmp_path, Target(second=NOON + 3))


def test_clock_that_was_ahead_does_not_hide_a_gap(tmp_path):
    made = Made(tmp_path)
    made.archiver_offset_s = 3600
    made.rounds(1)
    made.put()
    made.skip()
    made.snapshot()
    with pytest.raises(ArchiveError, match="cannot restore"):
        replayed(tmp_path, Target(second=NOON + 10))


def test_idle_time_is_restored_up_to_the_last_update_and_no_further(tmp_path):
    made = Made(tmp_path)
    made.rounds(1)
    made.second += 500
    made.head()
    assert contents(replayed(tmp_path, Target(second=made.second))) == contents(made.state)
    for target in (Target(second=made.second + 1), Target(second=NOON), Target(revision=3)):
        with pytest.raises(ArchiveError, match=r"cannot restore .* it restores revisions 1 to 2 \(2027-"):
            replayed(tmp_path, target)


@pytest.mark.parametrize(("lost", "last_revision"), [(1, 2), (2, 3)], ids=["middle", "newest"])
def test_latest_point_is_refused_if_a_file_is_missing(tmp_path, lost, last_revision):
    made = Made(tmp_path)
    made.rounds(3)[lost].unlink()
    with pytest.raises(ArchiveError, match=f"revision 4, because files are missing.*revisions 1 to {last_revision} "):
        replayed(tmp_path, Target())
    assert contents(replayed(tmp_path, Target(revision=last_revision))) == made.by_revision[last_revision]


def test_latest_point_is_refused_without_the_head(tmp_path):
    made = Made(tmp_path)
    made.rounds(2)
    (made.path / "head").unlink()
    with pytest.raises(ArchiveError, match="head is missing or damaged"):
        replayed(tmp_path, Target())


def test_points_in_a_gap_are_refused_and_those_around_it_restored(tmp_path):
    made = Made(tmp_path)
    made.rounds(1)
    missed = made.put()
    made.put()
    made.skip()
    made.snapshot()
    made.rounds(1)
    with pytest.raises(ArchiveError, match=r"revisions 1 to 2 .*, and revisions 4 to 5"):
        replayed(tmp_path, Target(revision=missed))
    for revision in (2, 4, 5):
        assert contents(replayed(tmp_path, Target(revision=revision))) == made.by_revision[revision]


def test_renamed_file_is_refused(tmp_path):
    file = Made(tmp_path).rounds(2)[0]
    file.rename(file.with_name(file.name.replace("20270115T080001Z", "20270115T080002Z")))
    with pytest.raises(ArchiveError, match="is damaged or was renamed"):
        replayed(tmp_path, Target())


def test_files_of_other_programs_are_ignored(tmp_path):
    made = Made(tmp_path)
    file = made.rounds(1)[0]
    for name in (".DS_Store", f"._{file.name}", f"{file.name} (1)", ".part-x", "99999999T999999Z" + file.name[16:]):
        (made.path / name).write_text("x")
    (tmp_path / "lost+found").mkdir()
    assert contents(replayed(tmp_path, Target())) == contents(made.state)


def test_two_histories_must_be_chosen_between_and_cannot_be_mixed(tmp_path):
    ours, theirs = Made(tmp_path), Made(tmp_path, timeline_id="0000000b")
    ours.rounds(1)
    foreign = theirs.rounds(2)[1]
    with pytest.raises(
        ArchiveError, match=f"several histories.*\n  {ours.path}/: revisions 1 to 2.*\n  {theirs.path}/"
    ):
        replayed(tmp_path, Target())
    assert contents(replayed(ours.path, Target())) == contents(ours.state)
    shutil.copy(foreign, ours.path)
    with pytest.raises(ArchiveError, match="mixes two histories"):
        replayed(ours.path, Target(revision=2))


@pytest.mark.parametrize("cloned_puts", [1, 2, 3])
def test_files_of_a_cloned_cluster_in_the_same_folder_are_refused(tmp_path, cloned_puts):
    ours, clone = Made(tmp_path), Made(tmp_path)
    clone.request_id = 2
    for made, puts in ((clone, cloned_puts), (ours, 2)):
        for _ in range(puts):
            made.put()
        made.changes()
    with pytest.raises(ArchiveError, match="two clusters"):
        replayed(tmp_path, Target())


def keyring(path, key):
    write_key_file(path, KeyFile(key, (key,)))
    return Keyring(path)


def test_encrypted_archive_needs_its_key_and_accepts_no_unencrypted_file(tmp_path):
    key, archive = new_key(), tmp_path / "archive"
    made, keys = Made(archive, key=key), keyring(tmp_path / "key", key)
    made.rounds(2)
    assert not [path for path in made.path.iterdir() if b"value" in path.read_bytes()]
    assert contents(replayed(archive, Target(), keys)) == contents(made.state)
    with pytest.raises(ArchiveError, match=f"is encrypted: pass the key file with key {key.id}"):
        replayed(archive, Target())
    with pytest.raises(ArchiveError, match=f"key {key.id}, which is not in"):
        replayed(archive, Target(), keyring(tmp_path / "other", new_key()))
    made.key = None
    made.rounds(1)
    with pytest.raises(ArchiveError, match="restores revisions 1 to 3 "):
        replayed(archive, Target(), keys)
    made.snapshot()
    with pytest.raises(ArchiveError, match="is not encrypted"):
        replayed(archive, Target(), keys)
    assert contents(replayed(archive, Target())) == contents(made.state)


@pytest.mark.parametrize("seed", range(4))
def test_retention_keeps_every_later_second_at_each_step_of_its_deletions(tmp_path, seed):
    made, deleted = random_archive(tmp_path, Random(seed)), 0
    made.snapshot()
    made.rounds(2)
    for second, state in made.by_second.items():
        for file in Catalog.read(made.folder).expired(made.second, made.second - second, 1):
            made.folder.delete(str(file))
            deleted += 1
            assert len(Catalog.read(made.folder).ranges) == 1
        assert contents(replayed(tmp_path, Target(second=second))) == state
    assert deleted > 10
    assert len(list(made.path.iterdir())) == 4  # the last snapshot, two files of changes, and the head


def test_clock_that_jumps_ahead_does_not_expire_the_archive(tmp_path):
    made, day = Made(tmp_path), 86400
    for days in (1, 1, 1, 1, 1, 30):
        made.rounds(1)
        made.second += days * day
        made.snapshot()
    assert not Catalog.read(made.folder).expired(made.second, 7 * day, day)
    assert Catalog.read(made.folder).expired(made.second + day, 7 * day, day), "the new time has lasted"

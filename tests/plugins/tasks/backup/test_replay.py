"""Restoring points from an archive's files, whole or not: the right state, or an error that names the cause."""

import shutil
from functools import partial
from random import Random

import pytest

from tests.plugins.tasks.backup.made import NOON, Made, contents, inspector, loaded, rebuilt_from, replayed
from trimaran.api import messages as pb
from trimaran.api.ttl_lease import ttl_lease_id
from trimaran.state.deadline import Deadline
from trimaran.state.entry import Kind
from trimaran.state.expiring_entry import expiring_head
from trimaran_backup.catalog import Catalog, Target
from trimaran_backup.errors import ArchiveError
from trimaran_backup.names import FileKind
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_encrypted import Keyring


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


def test_puts_with_a_ttl_are_restored_with_their_leases(tmp_path):
    made = Made(tmp_path)
    for number in range(4):
        request = pb.ExpiringPutRequest(TTL=9, put=pb.PutRequest(key=b"k"), if_missing=number == 2)
        made.log(
            Kind.EXPIRING_PUT, expiring_head(ttl_lease_id(number), 0, Deadline(9, 9)) + request.SerializeToString()
        )
    made.tick()
    made.changes()
    assert [lease.deadline for lease in made.machine.lessor.all()] == [Deadline(9, 9)]
    for revision, state in made.by_revision.items():
        assert contents(replayed(tmp_path, Target(revision=revision))) == state, revision


@pytest.mark.parametrize("seed", range(8))
def test_every_revision_and_every_second_is_restored_exactly(tmp_path, seed):
    made = random_archive(tmp_path, Random(seed))
    for revision, state in made.by_revision.items():
        assert contents(replayed(tmp_path, Target(revision=revision))) == state, revision
    for second, state in made.by_second.items():
        assert contents(replayed(tmp_path, Target(second=second))) == state, second
    assert contents(replayed(tmp_path, Target())) == contents(made.state)


@pytest.mark.parametrize("seed", range(8))
def test_verify_offers_exactly_the_points_that_the_intact_files_determine_and_each_restores(tmp_path, seed):
    chance = Random(seed)
    made = random_archive(tmp_path, chance)
    intact = spoil(made, chance)
    determined = {file.end.index for file in intact if file.kind is FileKind.SNAPSHOT}
    changes = [file for file in intact if file.kind is FileKind.CHANGES]
    for index in made.by_index:
        if index - 1 in determined and any(file.first_index <= index <= file.end.index for file in changes):
            determined.add(index)
    catalog = inspector(tmp_path).verify_all()
    assert {index for each in catalog.ranges for index in range(each.start.index, each.end.index + 1)} == determined

    expected = {
        Target(log_index=index): state if index in determined else None for index, state in made.by_index.items()
    }
    expected |= {Target(revision=revision): None for revision in made.by_revision}
    expected |= {Target(revision=made.by_index[index][0]): made.by_index[index] for index in sorted(determined)}
    expected[Target()] = contents(made.state) if len(made.entries) in determined and catalog.head else None
    for second, state in made.by_second.items():
        is_offered = any(each.start.second <= second <= each.end.second for each in catalog.ranges)
        expected[Target(second=second)] = state if is_offered else None
    for target, state in expected.items():
        if state is None:
            for attempt in (catalog.plan, partial(replayed, tmp_path)):
                with pytest.raises(ArchiveError, match=r"cannot restore|head is missing"):
                    attempt(target)
        else:
            catalog.plan(target)
            assert contents(replayed(tmp_path, target)) == state, target


def spoil(made, chance):
    """Delete, truncate or change some files. Returns the others."""
    for path in chance.sample(sorted(made.path.iterdir()), chance.randint(1, 5)):
        whole = path.read_bytes()
        at = chance.randrange(len(whole))
        path.rename(made.path.parent / f"{path.name}.spoiled")
        if damaged := chance.choice([None, whole[:at], whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]]):
            path.write_bytes(damaged)
    return [file for file in Catalog.read(made.folder).files if not (made.path.parent / f"{file}.spoiled").exists()]


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_damaged_snapshot_is_replaced_by_the_one_before_it(tmp_path, is_encrypted):
    key = new_key() if is_encrypted else None
    made = Made(tmp_path / "archive", key=key)
    made.rounds(2)
    newest = made.snapshot()
    made.rounds(1)
    newest.write_bytes(newest.read_bytes()[:-1])
    found = rebuilt_from(made.path, Target(), key and keyring(tmp_path / "key", key))
    assert contents(found.state) == contents(made.state)
    assert f"{newest} is damaged" in found.problems[0]


def test_reported_point_gives_the_same_state_after_the_archive_has_grown(tmp_path):
    made = random_archive(tmp_path, Random(1))
    targets = [Target(), *map(Target, made.by_revision), *(Target(second=each) for each in made.by_second)]
    first = [rebuilt_from(tmp_path, target) for target in targets]
    made.grant(77)
    made.rounds(1)
    for found in first:
        assert contents(replayed(tmp_path, found.point)) == contents(found.state)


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
def test_time_gives_the_same_revision_as_the_cluster_if_the_clocks_differ_a_little(tmp_path, seed):
    made, chance = Made(tmp_path), Random(seed)
    for step in range(60):
        proposed = made.second + chance.choice([0, 0, 1, -1, 4, -4])
        if chance.random() < 0.7:
            made.put(second=proposed)
        else:
            made.log(Kind.ROLE_ADD, pb.AuthRoleAddRequest(name=f"{step}").SerializeToString(), proposed)
        made.archiver_offset_s = chance.choice([0, 0, -1, -4, 4])
        chance.choice([made.tick, made.tick, made.changes, made.changes, made.snapshot])()
    made.archiver_offset_s = 0
    made.rounds(8)
    for second in range(NOON + 1, made.second + 1):
        expected = made.machine.times.revision_at(second, made.machine.store.revision)
        assert contents(replayed(tmp_path, Target(second=second)))[0] == expected, second


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("offset_s", [40, -40, 3600, -365 * 86400])
@pytest.mark.parametrize("wrong", ["proposer", "archiver", "both"])
def test_time_is_right_or_refused_with_its_candidates_after_a_clock_was_wrong(tmp_path, wrong, offset_s, seed):
    made, chance, refused = Made(tmp_path), Random(seed), 0
    for step in range(36):
        error_s = offset_s * (12 <= step < 18)
        made.archiver_offset_s = error_s * (wrong != "proposer")
        if chance.random() < 0.5 or step == 15:
            made.put(second=made.second + error_s * (wrong != "archiver"))
        made.tick()
        if chance.random() < 0.4 or step in (16, 35):
            made.changes()
        if chance.random() < 0.1:
            made.snapshot()
    verified = inspector(tmp_path).verify_all()
    for second, state in made.by_second.items():
        doubt = verified.doubt_about(second)
        if doubt is None:
            assert contents(replayed(tmp_path, Target(second=second))) == state, second
        else:
            refused += 1
            assert doubt.first_revision <= state[0] <= doubt.last_revision
            with pytest.raises(ArchiveError, match=r"clock.* (candidates are|those of) revision"):
                replayed(tmp_path, Target(second=second))
    assert 0 < refused < len(made.by_second)


def test_time_is_refused_if_the_archive_ends_in_the_future(tmp_path):
    made = Made(tmp_path)
    made.rounds(3)
    made.second += 3600
    made.rounds(1)
    assert contents(rebuilt_from(tmp_path, Target(second=NOON + 1), clock=lambda: NOON + 60).state)[0] == 2
    with pytest.raises(ArchiveError, match="the candidates are revisions 4 to 5"):
        rebuilt_from(tmp_path, Target(second=NOON + 30), clock=lambda: NOON + 60)


def test_clock_that_was_ahead_does_not_hide_a_gap(tmp_path):
    made = Made(tmp_path)
    made.archiver_offset_s = 9
    made.rounds(1)
    made.put()
    made.skip()
    made.snapshot()
    with pytest.raises(ArchiveError, match="cannot restore"):
        replayed(tmp_path, Target(second=NOON + 8))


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
    ours, theirs = Made(tmp_path), Made(tmp_path, folder_id="0000000b")
    ours.rounds(1)
    foreign = theirs.rounds(2)[1]
    with pytest.raises(ArchiveError, match=f"several folders.*\n  {ours.path}/: revisions 1 to 2.*\n  {theirs.path}/"):
        replayed(tmp_path, Target())
    assert contents(replayed(ours.path, Target())) == contents(ours.state)
    shutil.copy(foreign, ours.path)
    with pytest.raises(ArchiveError, match="mixes the files of two stores"):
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
    with pytest.raises(ArchiveError, match="two clusters"):
        inspector(tmp_path).verify_all()


def keyring(path, key):
    write_key_file(path, KeyFile(key, (key,)))
    return Keyring(path)


def test_snapshot_with_a_missing_key_is_replaced_by_the_one_before_it(tmp_path):
    made = Made(tmp_path / "archive", key=new_key())
    keys = keyring(tmp_path / "key", made.key)
    made.rounds(2)
    made.key = new_key()
    made.snapshot()
    assert contents(replayed(made.path, Target(), keys)) == contents(made.state)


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
def test_expiry_keeps_every_later_point_at_each_step_of_its_deletions(tmp_path, seed):
    made, deleted = random_archive(tmp_path, Random(seed)), 0
    made.rounds(1)
    made.snapshot()
    made.rounds(2)
    for base in Catalog.read(made.folder).snapshots:
        for file in Catalog.read(made.folder).replaced_by(base):
            made.folder.delete(str(file))
            deleted += 1
            [left] = Catalog.read(made.folder).ranges
            assert left.start.index <= base.end.index < left.end.index == len(made.entries)
    assert deleted > 10
    assert len(list(made.path.iterdir())) == 4  # the last snapshot, two files of changes, and the head


def test_verify_does_not_report_files_that_expire_meanwhile(tmp_path):
    made = Made(tmp_path)
    made.rounds(2)
    made.snapshot()
    needed, _ = made.rounds(2)
    first, second = inspector(tmp_path), inspector(tmp_path)
    for file in first.catalog.replaced_by(first.catalog.snapshots[-1]):
        made.folder.delete(str(file))
    verified = first.verify_all()
    assert not verified.problems
    assert [(each.start.revision, each.end.revision) for each in verified.ranges] == [(3, 5)]
    needed.unlink()
    assert [str(file) for file in second.verify_all().problems] == [needed.name]

"""Restores a member's backup before the member starts, if its data directory is empty or is behind the backup.

That needs the option `restore` (`backup_restore`). Without it, such a start is refused.

Invariants, with that option:
- A member starts empty only if a listing has shown that no write is archived. If S3 is unreachable when a new container
  starts, the start fails, because an empty store could later supersede the real data.
- A member accepts writes only once it has claimed the archive, or if it has been its owner. During a rolling
  deployment, the new container therefore waits as a standby until the old one has closed.
- A folder that records its store as encrypted is restored only into an encrypted store.
"""

from __future__ import annotations

import secrets
import shlex
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

import trio

from trimaran.disk.datadir import check_finished, check_no_failed_restore, is_used, open_data_dir
from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError
from trimaran.node import EXISTING, ConfigError, Node, NodeConfig, WriteGate, encrypting_wrappers, read_identity
from trimaran_backup import returning, trimaran_tasks
from trimaran_backup.about import read_about
from trimaran_backup.archiver import Archiver
from trimaran_backup.catalog import Target, has_snapshot
from trimaran_backup.claims import Root
from trimaran_backup.destination import Destination, listing
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import read_head
from trimaran_backup.guard import after_swap, without_restore
from trimaran_backup.latest import LatestFolder, latest_folder, require_no_backup_aside
from trimaran_backup.launcher import Launcher
from trimaran_backup.options import BackupOptions
from trimaran_backup.ownership import DISPLACED, Ownership
from trimaran_backup.places import has_other_cluster, place_of
from trimaran_backup.recovery import RestoredPoint, restore_archive
from trimaran_backup.staging import staged
from trimaran_backup.standby import Standby, standby_reason
from trimaran_backup.tenure import RestoredFrom, Tenure, TenureState, read_tenure, write_tenure
from trimaran_backup.urls import open_destination
from trimaran_cipher.keyring import Keyring
from trimaran_support.belongings import Origin, adopt, read_belongings
from trimaran_support.s3_url import SCHEME
from trimaran_support.swapping import beside
from trimaran_tools import RestoreError

#: How long a start waits for an archive that it can do without. A slower listing continues in the background.
_LISTING_S: Final = 5.0
#: Enough for a folder with a week of files.
_LONG_LISTING_S: Final = 60.0
#: After this, a start does not wait for its claim, although its writes do.
_FIRST_LOOK_S: Final = 15.0


class DirectoryFacts(NamedTuple):
    """What the caller knows about the data directory. A store `is_unrelated` if it began empty, and never had a backup."""

    is_unrelated: bool
    is_clustered: bool
    #: Whether the member has a log of its own, not a shared one, and whether its store is in the directory.
    has_own_log: bool
    keeps_data: bool


class BackupStart:
    """The backup's part in one start of a member.

    Call `prepare`, open a node with the configuration that it returns, and use the node inside `serving`.
    """

    def __init__(
        self, config: NodeConfig, plugins: Plugins, log: Logger, launcher: Launcher, facts: DirectoryFacts
    ) -> None:
        self._config, self._plugins, self._log, self._launcher, self._facts = config, plugins, log, launcher, facts
        launcher.has_network = config.has_network
        self._options: BackupOptions = make_options(trimaran_tasks(), config.plugin_options.get("tasks.backup", {}))
        store = config.plugin_options.get("wrapper.encrypted", {})
        key_file = self._options.key_file or store.get("key_file") or store.get("key-file")
        self._key_file = Path(key_file) if key_file else None
        self._gate = WriteGate() if self._options.restore and not facts.is_clustered else None
        self._is_new = not is_used(config.data_dir)
        #: The revision at which the store's own folder ends, if `serving` has to compare the store with that.
        self._archived_revision: int | None = None
        #: False if the store has never had a backup, and the archive has not shown yet that it has no other store's.
        self.is_compared = True

    async def check(self) -> None:
        """Raises the errors of `prepare` that a running store can foresee, and changes nothing."""
        if self._options.restore:
            _require_alone(self._config, self._plugins)
        if self._is_new_url:
            await self._require_directory()
        if self._facts.is_unrelated and not self._facts.is_clustered and self._facts.keeps_data:
            self.is_compared = False
            with trio.move_on_after(inf if self._options.restore else _LISTING_S):
                await trio.to_thread.run_sync(self._require_no_archive, abandon_on_cancel=True)

    def _open_destination(self) -> Destination:
        """Only a folder beside the store is created: any other may be on a disk that is not mounted. Raises ArchiveError."""
        url, data_dir = self._options.url, self._config.data_dir
        folder = Path(str(open_destination(url))).parent
        # Either path may be a link to another disk.
        is_beside = folder in (data_dir.resolve().parent, data_dir.absolute().parent.resolve())
        return open_destination(url, must_exist=self._options.restore or self._is_in_cluster or not is_beside)

    @property
    def _is_new_url(self) -> bool:
        """Whether a lone store has never used its URL. Only one that has may start without the archive."""
        if not self._is_lone_store:
            return False
        place, _ = place_of(self._config.plugin_options["tasks.backup"])
        if used := read_belongings(self._config.data_dir).inodes:
            return bool(place) and place not in used
        tenure = read_tenure(self._config.data_dir)  # before 0.9, it has no URL
        return bool(place) and not (tenure and tenure.claim and tenure.url in ("", place))

    @property
    def _is_lone_store(self) -> bool:
        """Whether it has data, and no other member. A forced member may lack the last writes of its cluster."""
        return self._facts.keeps_data and not (
            self._is_new or self._facts.is_clustered or self._config.force_new_cluster
        )

    @property
    def _is_in_cluster(self) -> bool:
        """Whether it is one of several Raft members, or is about to become one."""
        config = self._config
        if not self._facts.has_own_log:
            return False
        if self._facts.is_clustered and not self._is_new:
            return True
        is_joining = config.initial_cluster_state == EXISTING or list(config.initial_peer_urls()) != [config.name]
        # A start that was refused, or was stopped while it waited for the others, leaves a directory without a member.
        return is_joining and (self._is_new or read_identity(config.data_dir) is None)

    @property
    def _how_to_restore(self) -> str:
        is_alone = _is_alone(self._config, self._plugins)
        other_way = "pass backup_restore in every process" if is_alone else "`trimaran cluster restore`"
        return f"move the directory away, and restore it with {self._restore_command} (or {other_way})"

    @property
    def _restore_command(self) -> str:
        words = ["trimaran", "snapshot", "restore", self._options.url, "--data-dir", str(self._config.data_dir)]
        # Without its name, peer URLs and plugins, the command would restore another member than this one.
        return f"`{shlex.join(words)} --adopt` and the member's own flags, such as --name"

    async def prepare(self) -> NodeConfig:
        """Restore the backup if necessary, and return the node's configuration.

        Raises a StartupError. If this is cancelled, a restore continues on its thread, and keeps the directory locked.
        """
        config = self._config
        await self.check()
        try:
            self._destination = self._open_destination()
        except ArchiveError as error:
            if self._options.restore:
                raise StorageError(f"cannot restore the backup into {config.data_dir}: {error}") from error
            return config  # opening the task reports it
        if self._gate is not None and self._is_new:
            await trio.to_thread.run_sync(self._restore, abandon_on_cancel=True)
        elif self._is_in_cluster and (self._is_new or not self._facts.is_clustered):  # it has no data
            await self._require_directory()
        elif self._is_new and self._facts.keeps_data:  # now, while the directory can still take a restore
            check_no_failed_restore(config.data_dir)  # these are the nearer causes, and have other remedies
            with suppress(OSError):  # it does not exist yet, or opening it reports the error
                check_finished(config.data_dir)
            await trio.to_thread.run_sync(self._refuse_creation, abandon_on_cancel=True)
        if self._facts.keeps_data and read_belongings(config.data_dir).origin is Origin.ADOPTED:
            await self._follow_original()
        if self._gate is None and (self._facts.keeps_data or not self._facts.has_own_log):
            config = replace(config, before_creation=self._refuse_creation)
        if self._gate is None and self._is_lone_store:
            await self._refuse_old_copy()
        if self._gate is None:
            config = without_restore(config)
        if config.write_gate is not None:  # it accepts no writes, and must start for its remaining clients
            self._archived_revision = None
        self._ownership = self._own(read_tenure(config.data_dir))
        self._ownership.is_frozen = self._archived_revision is not None or (
            config.write_gate is not None and self._ownership.tenure.state is not TenureState.DISPLACED
        )
        if self._gate is None and self._is_lone_store:
            self._ownership.may_be_copy = self._ownership.tenure.state is TenureState.OWNER or not self.is_compared
        if self._gate is not None:
            if not self._is_new and await self._is_behind():
                await trio.to_thread.run_sync(self._replace, abandon_on_cancel=True)
            self._close_gate(self._gate)
        task = replace(trimaran_tasks(), open=partial(Archiver, ownership=self._ownership, launcher=self._launcher))
        tasks = [task if each == "backup" else each for each in config.tasks]
        return replace(config, tasks=tasks, write_gate=self._gate or config.write_gate)

    @asynccontextmanager
    async def serving(self, node: Node) -> AsyncIterator[None]:
        """Run the standby, if any. The block begins once the store has claimed the archive, or is known to wait.

        Raises ConfigError if the store turns out to lack writes that its own folder has.
        """
        if self._archived_revision is not None:
            self._require_revision(node.status().revision, self._archived_revision)
            self._ownership.is_frozen = False
        if self._gate is None or self._gate.is_open or self._gate.is_refusing:
            yield
            return
        source = self._ownership.tenure.source
        is_unchanged = node.status().revision == (source.revision if source else 1)
        self._ownership.update(state=TenureState.STANDBY if is_unchanged else TenureState.CANDIDATE)
        standby, failure = Standby(self._ownership, self._launcher, self._restore_for_swap, self._log), None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(standby.run)
            with trio.move_on_after(_FIRST_LOOK_S):
                await standby.decided.wait()
            try:
                yield
            except BaseException as error:  # so that it is not wrapped in a group
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    def _own(self, tenure: Tenure | None) -> Ownership:
        def save(tenure: Tenure) -> None:
            if is_used(self._config.data_dir):
                write_tenure(self._config.data_dir, tenure)

        self._has_tenure = tenure is not None
        return Ownership(self._destination, tenure or _new_tenure(), save, self._log, self._gate)

    def _close_gate(self, gate: WriteGate) -> None:
        ownership, tenure = self._ownership, self._ownership.tenure
        if tenure.state is TenureState.DISPLACED:
            gate.refuse(reason := DISPLACED.format(self._destination))
            self._log.error("backup_displaced", reason=reason)
        elif tenure.has_given_up:
            ownership.is_frozen = True
            gate.refuse("this standby has given up. Stop all processes that have it open, and start again")
        elif (
            tenure.state is TenureState.STANDBY
            or self._is_new
            or (tenure.state is TenureState.CANDIDATE and tenure.source)
        ):
            ownership.is_frozen = True
            gate.pause(standby_reason(self._destination))

    # An existing store.

    async def _is_behind(self) -> bool:
        """Whether its data must be replaced. While earlier clients remain, a store that has served is displaced instead."""
        ownership, tenure, has_clients = self._ownership, self._ownership.tenure, self._config.has_earlier_clients
        is_standby = tenure.state is TenureState.STANDBY
        if (
            has_clients
            and self._launcher.swaps
            and (is_standby or (tenure.state is TenureState.CANDIDATE and tenure.source))
        ):
            return False  # it starts as a standby, which checks the archive itself
        if tenure.has_given_up or tenure.is_yielding:
            ownership.update(has_given_up=False, is_yielding=False)
        is_behind = tenure.state is TenureState.DISPLACED
        # A standby may have stopped because of newer data. If a long listing were cut short, it would stop again.
        expects_newer = (tenure.has_given_up or tenure.silent) and not self._launcher.swaps
        limit_s = _LONG_LISTING_S if expects_newer else _LISTING_S
        with trio.move_on_after(limit_s), suppress(ArchiveError):  # the task or the standby looks again
            is_behind = is_behind or await trio.to_thread.run_sync(self._compare, abandon_on_cancel=True)
        if is_behind and has_clients and not is_standby:
            ownership.update(state=TenureState.DISPLACED)
            return False
        return is_behind

    def _compare(self) -> bool:
        identity = None if self._has_tenure else read_identity(self._config.data_dir)
        try:
            return returning.is_behind(
                self._ownership, None if self._has_tenure else identity.cluster if identity else 0
            )
        except returning.UnrelatedError as error:
            raise StorageError(
                f"{self._options.url} {error}, so {self._config.data_dir} cannot use it with backup_restore. To restore the "
                "backup, move the directory away. To keep this store, give it another backup_url, or move the backup away"
            ) from error

    async def _follow_original(self) -> None:
        """Let an adopted store from a snapshot file or a salvage become current, like a restore of an earlier point."""
        tenure = read_tenure(self._config.data_dir)
        if tenure and tenure.url in ("", str(self._destination)):  # it knows its place in this archive
            return
        try:
            with trio.fail_after(_LISTING_S):
                root = Root(await trio.to_thread.run_sync(listing, self._destination, abandon_on_cancel=True))
        except (ArchiveError, trio.TooSlowError) as error:
            if not self._is_lone_store:  # nothing restores a cluster automatically, and it logs `backup_not_current`
                return
            raise ConfigError(
                f"{self._config.data_dir} must take over the backup {self._options.url}, which cannot be listed: "
                f"{str(error) or 'no response'}. Try again, or start it without backup_url until then"
            ) from error
        if folders := root.candidates():
            source = RestoredFrom(folders[-1].id, 0, 0, is_rewind=True)
            write_tenure(self._config.data_dir, _new_tenure()._replace(source=source))

    async def _refuse_old_copy(self) -> None:
        """Otherwise it would take over the backup, whose newer writes the next automatic restore would then lack."""
        if (tenure := read_tenure(self._config.data_dir)) is None:
            return
        if tenure.state is TenureState.DISPLACED and self._config.has_earlier_clients:
            return  # it starts for those, and refuses writes (guard.py)
        ownership, is_old_copy = self._own(tenure), False
        with trio.move_on_after(_LISTING_S), suppress(ArchiveError):  # a store with data starts without its archive
            root = await trio.to_thread.run_sync(ownership.look, abandon_on_cancel=True)
            is_old_copy = await trio.to_thread.run_sync(
                returning.is_superseded, ownership, root, abandon_on_cancel=True
            )
            folder_name = root.folders.get(tenure.folder_id)
            if not is_old_copy and folder_name and root.claim_of(tenure.folder_id):
                folder = self._destination.folder(str(folder_name))
                if head := await trio.to_thread.run_sync(read_head, folder, abandon_on_cancel=True):
                    self._archived_revision = head.end.revision
        if is_old_copy:
            raise ConfigError(
                f"{self._config.data_dir} is an older copy of the store whose backup is in {self._options.url}. If the "
                f"store has moved, use its new directory. If that is lost, {self._how_to_restore}. To keep this copy, "
                "give it another backup_url"
            )

    def _require_revision(self, revision: int, archived_revision: int) -> None:
        """Refuse a copy of a running store that was killed later. The two have the same claim, so only this differs.

        A store's revision is known only once it has replayed its log. Its task stays frozen until then.
        A restored or salvaged store has no folder yet, and a forced one leaves its folder at its first start.
        """
        if revision < archived_revision:
            raise ConfigError(
                f"{self._config.data_dir} is an older copy of the store whose backup is in {self._options.url}: it has "
                f"revision {revision}, and the backup has {archived_revision}. If the store has moved, use its new "
                f"directory. If that is lost, {self._how_to_restore}. To keep this copy, give it another backup_url"
            )

    def _require_no_archive(self) -> None:
        tenure = read_tenure(self._config.data_dir)
        try:
            if not has_snapshot(open_destination(self._options.url), tenure.folder_id if tenure else ""):
                self.is_compared = True
                return
            problem = "has one"
        except (ArchiveError, OSError) as error:
            if not self._options.restore:  # a store with data starts without its archive
                return
            problem = f"may have one ({error})"
        raise StorageError(
            f"{self._config.data_dir} was created without a backup, but {self._options.url} {problem}. To get that data, "
            f"{self._how_to_restore}. To keep this store, give it another backup_url"
        )

    def _replace(self) -> None:
        data_dir, ownership = self._config.data_dir, self._ownership
        tenure, problems = ownership.tenure, list[str]()
        name = (
            "standby"
            if tenure.state is TenureState.STANDBY
            else f"{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}-{tenure.folder_id}"
        )
        try:
            with open_data_dir(data_dir, tighten=False):
                if (latest := latest_folder(self._destination, ownership.look(), problems.append)) is None:
                    return ownership.update(
                        state=TenureState.CANDIDATE, source=None, claim=0
                    )  # the archive has been removed
                _refuse_clear_text(latest, self._config, self._plugins, self._key_file)
                with beside(data_dir, name) as (made, wal_dir):
                    new = replace(self._config, data_dir=made, wal_dir=wal_dir)
                    found = _restore_folder(
                        latest, new, self._plugins, self._key_file, _new_tenure(silent=tenure.silent)
                    )
            self._report(found._replace(problems=problems + found.problems))
            after_swap(self._config, self._log)
        except (ArchiveError, RestoreError, OSError) as error:
            raise StorageError(f"{data_dir} is behind its backup, which cannot be restored: {error}") from error
        self._ownership = self._own(read_tenure(data_dir))
        return None

    def _restore_for_swap(self, latest: LatestFolder) -> None:
        """Restore beside the running store. The cluster keeps its ID, so that the watches of its clients continue."""
        identity = read_identity(self._config.data_dir) if self._ownership.tenure.source else None
        tenure = _new_tenure(
            state=TenureState.STANDBY, silent=self._ownership.pulse, is_yielding=self._ownership.tenure.is_yielding
        )
        try:
            _refuse_clear_text(latest, self._config, self._plugins, self._key_file)
            with beside(self._config.data_dir, "") as (made, wal_dir):
                new, cluster_id = (
                    replace(self._config, data_dir=made, wal_dir=wal_dir),
                    identity.cluster if identity else 0,
                )
                self._report(_restore_folder(latest, new, self._plugins, self._key_file, tenure, cluster_id))
        except (RestoreError, OSError) as error:
            raise StorageError(f"cannot restore the backup into {self._config.data_dir}: {error}") from error

    # An empty directory.

    def _restore(self) -> None:
        if found := restore_if_needed(self._options.url, self._config, self._plugins, self._key_file, may_wait=True):
            self._report(found)

    def _report(self, found: RestoredPoint) -> None:
        for problem in found.problems:
            self._log.warning(
                "backup_restore_problem", error=problem, next_step="check with `trimaran backup status --verify`"
            )
        self._log.info("backup_restored", url=self._options.url, revision=found.restored.revision)

    async def _require_directory(self) -> None:
        """Otherwise a store would have no backup while its disk is not mounted."""
        if not self._options.url.startswith(SCHEME):
            try:
                await trio.to_thread.run_sync(listing, self._open_destination(), abandon_on_cancel=True)
            except ArchiveError as error:
                raise ConfigError(str(error)) from error

    def _refuse_creation(self) -> None:
        """An empty store would hand out a counter's values again, for example. Blocks. Raises ConfigError."""
        url = self._options.url
        try:
            is_found = has_snapshot(self._destination)
        except (ArchiveError, OSError) as error:
            raise ConfigError(f"no store is created while its backup {url} cannot be checked: {error}") from error
        if not is_found:
            return
        if self._is_in_cluster:
            remedy = (
                "restore it with `trimaran cluster restore`, or with `trimaran snapshot restore --adopt` into a new "
                "directory"
            )
        elif _is_alone(self._config, self._plugins):
            remedy = f"pass backup_restore, or restore it with {self._restore_command}"
        elif self._facts.has_own_log:
            remedy = f"restore it with {self._restore_command}"
        else:
            remedy = "restore it with `trimaran snapshot restore --order`"
        raise ConfigError(
            f"no empty store is created, because {url} has a backup. For a new store, choose another backup_url. To "
            f"replace the store that has written it, {remedy}"
        )


def _is_alone(config: NodeConfig, plugins: Plugins) -> bool:
    has_own_log = plugins.order(config.order).open_consensus is not None
    return has_own_log and config.initial_cluster_state == "new" and len(config.initial_peer_urls()) == 1


def _require_alone(config: NodeConfig, plugins: Plugins) -> None:
    if not _is_alone(config, plugins) or not plugins.storage(config.storage).on_disk:
        raise ConfigError(
            "an automatic restore (--backup-restore) is only for a single member with its data on its own disk: "
            "restore a cluster or PostgreSQL with `trimaran cluster restore` or `trimaran snapshot restore`"
        )


def restore_if_needed(
    url: str,
    config: NodeConfig,
    plugins: Plugins,
    key_file: Path | None,
    *,
    may_wait: bool = False,
    plaintext: bool = False,
) -> RestoredPoint | None:
    """Restore into an empty directory; None if it has a store, or there is no backup. Blocks. Raises a StartupError.

    The store `may_wait` if it starts as a standby. With `plaintext`, an encrypted store may become a plain one.
    """
    _require_alone(config, plugins)
    try:
        if is_used(config.data_dir):
            if _is_originals_archive(str(open_destination(url)), config.data_dir):
                adopt(config.data_dir)
            return None
        check_no_failed_restore(config.data_dir)
        destination: Destination = open_destination(url, must_exist=True)
        # These come first, so that a refusal leaves no data directory behind.
        root = Root(listing(destination))
        problems: list[str] = []
        latest = latest_folder(destination, root, problems.append, may_wait=may_wait)
        if latest is not None and not plaintext:
            _refuse_clear_text(latest, config, plugins, key_file)
        with staged(config.data_dir, config.wal_dir) as made:
            if latest is None:
                require_no_backup_aside(destination, root)
                return None
            found = _restore_folder(latest, replace(config, data_dir=made), plugins, key_file, _new_tenure())
        adopt(config.data_dir)  # now that it is in place, so that a copy of it is recognized
        return found._replace(problems=[*problems, *found.problems])
    except (ArchiveError, RestoreError, OSError) as error:
        raise StorageError(f"cannot restore the backup into {config.data_dir}: {error}") from error


def _is_originals_archive(place: str, data_dir: Path) -> bool:
    """Whether the directory is known to be a copy or a restore with its original's backup. Blocks.

    An empty archive may be a trial's own, so it is no reason to give the trial its original's places.
    """
    belongings = read_belongings(data_dir)
    if not belongings.may_be_originals(place):
        return belongings.is_originals(place)
    try:
        return has_other_cluster(place, data_dir)
    except ArchiveError:  # there is nothing to restore, and the store's start checks the archive again
        return False


def _refuse_clear_text(latest: LatestFolder, config: NodeConfig, plugins: Plugins, key_file: Path | None) -> None:
    """Raise RestoreError if the folder's store is encrypted, and the restored one would not be. Blocks."""
    if key_file is None or encrypting_wrappers(config, plugins):  # without a key, no encrypted file can be read
        return
    about = read_about(latest.folder)
    if about is not None and about.is_store_encrypted:
        raise RestoreError(
            f"{latest.folder} is the backup of an encrypted store, but its data would be stored in clear text: select "
            "the store's wrapper (--wrappers encrypted --plugin-option wrapper.encrypted.key_file=FILE). To decrypt it, "
            "restore it into an empty directory with `trimaran snapshot restore --plaintext --adopt`"
        )


def _new_tenure(state: TenureState = TenureState.CANDIDATE, silent: str = "", *, is_yielding: bool = False) -> Tenure:
    return Tenure(secrets.token_hex(4), state, silent=silent, is_yielding=is_yielding)


def _restore_folder(
    latest: LatestFolder,
    config: NodeConfig,
    plugins: Plugins,
    key_file: Path | None,
    tenure: Tenure,
    cluster_id: int = 0,
) -> RestoredPoint:
    # With the ID of an earlier restore of the same state, an older release might continue a folder that is not the newest.
    config = replace(config, initial_cluster_token=secrets.token_hex(16))
    keys = None if key_file is None else Keyring(key_file)
    found = restore_archive(
        latest.catalog, Target(), config, keys, plugins=plugins, refuses_cluster=True, cluster_id=cluster_id
    )
    revision = found.restored.revision
    note = latest.restore_note(found.restored.cluster_id, revision)
    source = RestoredFrom(latest.folder_id, latest.tip.index, revision, note=note)
    write_tenure(config.data_dir, tenure._replace(source=source))
    adopt(config.data_dir, will_move=True)
    return found

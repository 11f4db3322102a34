"""The migration to format 4: the procedures that members call. chain.py and binding.py add those that append and read.

A procedure commits before the server sends its result, so a member that stops reading holds no lock. A backend that waits
for a synchronous standby does not notice that its client has gone. So every such commit takes an advisory lock first, and
every wait for a lock has a timeout: that bounds the number of backends that abandoned calls leave behind.

Advisory locks, as offsets from the cluster ID: 0 appends and elections, 1 messages, 2 snapshots, 3 members that want
notifications, 4 to 7 confirmations.
"""

from __future__ import annotations

from typing import Final

SCRIPT: Final = """
-- The first step of every transaction: a pooler may have sent it to another server than the last one. The functions that
-- only have effects return a value, because an assignment costs less than PERFORM.
CREATE FUNCTION {s}.begin_call() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
  IF pg_is_in_recovery() THEN
    RAISE EXCEPTION 'the connection no longer leads to the primary' USING ERRCODE = 'read_only_sql_transaction';
  END IF;
  RETURN set_config('lock_timeout', '3s', true);
END $$;

-- Makes the commit wait for the synchronous standbys. If that wait is cancelled, a warning is the only sign of it.
CREATE FUNCTION {s}.commit_synchronously() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  _ text;
BEGIN
  IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
    _ := set_config('synchronous_commit', 'on', true);
  END IF;
  RETURN set_config('client_min_messages', 'warning', true);
END $$;

-- Takes an advisory lock until the commit. After a timeout, the error says what its holder is waiting for.
CREATE FUNCTION {s}.acquire(_key bigint) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  _holder record;
BEGIN
  IF pg_try_advisory_xact_lock(_key) THEN
    RETURN '';
  END IF;
  BEGIN
    PERFORM pg_advisory_xact_lock(_key);
  EXCEPTION WHEN lock_not_available THEN
    SELECT l.pid, a.wait_event INTO _holder FROM pg_locks l JOIN pg_stat_activity a USING (pid)
      WHERE l.locktype = 'advisory' AND l.granted AND (l.classid::bigint << 32 | l.objid::bigint) = _key;
    IF NOT FOUND THEN
      RAISE;
    ELSIF _holder.wait_event = 'SyncRep' THEN
      RAISE EXCEPTION 'commits are waiting for a synchronous standby' USING ERRCODE = 'TR003';
    END IF;
    RAISE EXCEPTION 'server process % holds a lock that members need (wait event: %)',
      _holder.pid, coalesce(_holder.wait_event, 'unknown') USING ERRCODE = 'TR004';
  END;
  RETURN '';
END $$;

-- Makes the commit wait until the synchronous standbys have everything that this transaction has seen. Only a transaction
-- that has written WAL waits. A row lock does that without leaving a dead row, and this one blocks no update.
CREATE FUNCTION {s}.confirm() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('synchronous_standby_names') = '' THEN
    RETURN '';
  END IF;
  PERFORM {s}.acquire(h.cluster + 4 + mod(pg_backend_pid(), 4)) FROM {s}.head h;
  PERFORM FROM {s}.head FOR KEY SHARE;
  RETURN {s}.commit_synchronously();
END $$;

CREATE PROCEDURE {s}.heartbeat(_member bigint, _alive interval, INOUT _members bigint[]) LANGUAGE plpgsql AS $$
DECLARE
  _ text := {s}.begin_call();
  _head record;
BEGIN
  _ := set_config('synchronous_commit', 'off', true);
  INSERT INTO {s}.members VALUES (_member, clock_timestamp()) ON CONFLICT (id) DO UPDATE SET seen = clock_timestamp();
  -- After the clock was set back, dead members would count as alive until it has caught up.
  UPDATE {s}.members SET seen = clock_timestamp()
    WHERE id IN (SELECT id FROM {s}.members WHERE seen > clock_timestamp() FOR UPDATE SKIP LOCKED);
  _members := ARRAY(SELECT id FROM {s}.members WHERE seen > clock_timestamp() - _alive);
  SELECT h.cluster, h.leader INTO _head FROM {s}.head h;
  COMMIT;
  IF _head.leader <> ALL (_members) THEN
    _ := {s}.begin_call();
    _ := {s}.commit_synchronously();
    _ := {s}.acquire(_head.cluster);
    UPDATE {s}.head h SET term = h.term + 1, leader = _member
      WHERE NOT EXISTS (SELECT FROM {s}.members m WHERE m.id = h.leader AND m.seen > clock_timestamp() - _alive);
    IF FOUND THEN
      DELETE FROM {s}.members WHERE id IN (
        SELECT id FROM {s}.members WHERE seen < clock_timestamp() - interval '1 hour' FOR UPDATE SKIP LOCKED
      );
      PERFORM pg_notify('trimaran_' || _head.cluster, '');
    END IF;
    _members := ARRAY(SELECT id FROM {s}.members WHERE seen > clock_timestamp() - _alive);
    COMMIT;
  END IF;
END $$;

CREATE PROCEDURE {s}.remove_member(_member bigint) LANGUAGE plpgsql AS $$
DECLARE
  _ text := {s}.begin_call();
BEGIN
  _ := set_config('synchronous_commit', 'off', true);
  DELETE FROM {s}.members WHERE id = _member;
  COMMIT;
END $$;

-- Fails with lock_not_available only after the letters are committed.
CREATE PROCEDURE {s}.send_letters(_receivers bigint[], _messages bytea[]) LANGUAGE plpgsql AS $$
DECLARE
  _ text := {s}.begin_call();
  _cluster bigint;
BEGIN
  _ := set_config('synchronous_commit', 'off', true);
  BEGIN
    SELECT h.cluster INTO _cluster FROM {s}.head h;
    -- IDs must become visible in order: a reader continues after the last one it has seen.
    _ := {s}.acquire(_cluster + 1);
    INSERT INTO {s}.letters (receiver, data) SELECT * FROM unnest(_receivers, _messages);
  EXCEPTION WHEN lock_not_available THEN
    RAISE EXCEPTION 'another server process holds a lock that members need' USING ERRCODE = 'TR004';
  END;
  COMMIT;
  -- Commits with notifications take turns across the whole server, so one that waits for a standby blocks this one.
  _ := set_config('synchronous_commit', 'off', true);
  _ := set_config('lock_timeout', '50ms', true);
  PERFORM pg_notify('trimaran_' || _cluster || '_' || receiver, '') FROM unnest(_receivers) receiver;
  COMMIT;
END $$;

-- The receiver's letters after an ID, each with the highest ID of all letters. One row has NULLs if there are none.
CREATE FUNCTION {s}.letters_after(_after bigint, _receiver bigint) RETURNS TABLE (newest bigint, id bigint, data bytea)
LANGUAGE plpgsql AS $$
DECLARE
  _ text := {s}.begin_call();
BEGIN
  RETURN QUERY SELECT n.id, l.id, l.data FROM (SELECT coalesce(max(a.id), 0) AS id FROM {s}.letters a) n
    LEFT JOIN {s}.letters l ON l.id > _after AND l.receiver = _receiver ORDER BY l.id;
END $$;

-- The newest letter stays, so that readers can tell when IDs have gone back.
CREATE PROCEDURE {s}.delete_letters(_from bigint, _before bigint, INOUT _newest bigint) LANGUAGE plpgsql AS $$
DECLARE
  _ text := {s}.begin_call();
BEGIN
  _ := set_config('synchronous_commit', 'off', true);
  SELECT coalesce(max(id), 0) INTO _newest FROM {s}.letters;
  DELETE FROM {s}.letters WHERE id >= _from AND id < least(_before, _newest);
  COMMIT;
END $$;

-- Whether a snapshot at this position would be the newest one.
CREATE FUNCTION {s}.snapshot_wanted(_index bigint, _term bigint, _mark bigint) RETURNS boolean
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
BEGIN
  IF EXISTS (SELECT FROM {s}.snapshots WHERE index >= _index) THEN
    RETURN false;
  END IF;
  IF _index > 0 AND NOT EXISTS (
    SELECT FROM (SELECT * FROM {s}.batches WHERE last >= _index ORDER BY last LIMIT 1) b
    WHERE last - entries < _index AND term = _term AND mark = _mark
  ) THEN
    RAISE EXCEPTION 'the log no longer has entry % of term %', _index, _term USING ERRCODE = 'TR001';
  END IF;
  RETURN true;
END $$;

-- A snapshot is uploaded under a random negative index, where it is in nobody's way, and gets its position here.
CREATE FUNCTION {s}.publish_snapshot(_upload bigint, _index bigint, _term bigint, _mark bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
  _ text := {s}.commit_synchronously();
  _wanted boolean;
BEGIN
  PERFORM {s}.acquire(h.cluster + 2) FROM {s}.head h;
  SELECT {s}.snapshot_wanted(_index, _term, _mark) INTO _wanted;
  IF _wanted THEN
    INSERT INTO {s}.snapshots VALUES (_index, _term, _mark);
    UPDATE {s}.snapshot_parts SET index = _index WHERE index = _upload;
  END IF;
  DELETE FROM {s}.snapshots WHERE index = _upload;
  RETURN _wanted;
END $$;

-- Never beyond the snapshot: the one that the caller has saved may have been lost in a failover.
CREATE PROCEDURE {s}.mark_trimmed(_index bigint) LANGUAGE plpgsql AS $$
DECLARE
  _ text := {s}.begin_call();
BEGIN
  _ := {s}.commit_synchronously();
  _ := {s}.confirm();
  UPDATE {s}.head SET trimmed = greatest(trimmed, least(_index, (SELECT coalesce(max(index), 0) FROM {s}.snapshots)));
  COMMIT;
END $$;
"""

"""Auth: users, roles and permissions, as decided by the log.

Owns the buckets "authUsers", "authRoles" and "auth", and the rules for changing them. Of passwords it knows only the
hash, which was computed before the proposal. It knows no tokens: the user of an entry was determined earlier.
Invariants: every change except enabling auth increases the revision, as in etcd; a user's roles are sorted; while auth
is on, the user root has the role root. A user's permissions are computed once per revision, from the state alone. The
apply loop is the only writer.
Source: etcd server/auth/store.go (behaviour).
"""

from __future__ import annotations

from base64 import b64decode
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from struct import Struct
from typing import Any, Final, NamedTuple

from trimaran.api import messages as pb
from trimaran.api.errors import (
    AuthOldRevision,
    InvalidAuthMgmt,
    NoPasswordUser,
    PermissionDenied,
    PermissionNotGiven,
    PermissionNotGranted,
    RoleAlreadyExist,
    RoleEmpty,
    RoleNotFound,
    RoleNotGranted,
    RootRoleNotExist,
    RootUserNotExist,
    UserAlreadyExist,
    UserEmpty,
    UserNotFound,
)
from trimaran.api.keyrange import END_OF_KEYS, KeyRange
from trimaran.api.policy import Action, Verb
from trimaran.api.spans import Spans
from trimaran.mvcc.batch import WriteBatch
from trimaran.state.entry import Kind
from trimaran.state.version import Version

BUCKET: Final = "auth"
USERS_BUCKET: Final = "authUsers"
ROLES_BUCKET: Final = "authRoles"
ENABLED_KEY: Final = b"authEnabled"
REVISION_KEY: Final = b"authRevision"

ROOT: Final = "root"
#: Longest name of a user or role, in bytes: every entry contains the user's name.
NAME_BYTES_MAX: Final = 1024
#: Longest password hash, in bytes: the limit of the auth plugin interface.
HASH_BYTES_MAX: Final = 1024

_CALL: Final = Verb.CALL
_ADMIN: Final = Verb.ADMIN
_WRITE: Final = Verb.WRITE
_key_of: Final = attrgetter("key")
_REVISION: Final = Struct(">Q")
_ROOT_PERMISSION: Final = pb.Permission(permType=pb.Permission.READWRITE, key=b"", range_end=END_OF_KEYS)


class Who(NamedTuple):
    """The user of a request, and the auth revision at which its permissions were checked."""

    user: str
    revision: int


#: A client that has not authenticated.
NOBODY: Final = Who("", 0)
#: The cluster itself: lease expiry, the leader's own actions, and programs that embed a node. May do anything.
MEMBER: Final = Who("", 2**64 - 1)
#: In an entry without a user, this plus an auth revision stands for MEMBER, but only while that revision is current.
#: It is for a request that the stored roles have allowed in part. Below that cluster version, it counts as anonymous.
MEMBER_AT: Final = 1 << 60
MEMBER_AT_SINCE: Final = Version(3, 7, 5)


class Rights(NamedTuple):
    """The permissions of one user."""

    root: bool
    read: Spans
    write: Spans


def allows(rights: Rights, action: Action) -> bool:
    """Etcd's roles: root may do anything, and any other user what its permissions cover."""
    verb = action.verb
    if rights.root or verb is _CALL:
        return True
    if verb is _ADMIN:
        return False
    return (rights.write if verb is _WRITE else rights.read).cover(action.key, action.range_end)


class AuthState:
    """The auth store.

    Attributes:
        enabled: whether permissions are checked at all.
        revision: increases with changes; a request checked at an older revision is refused.
        changed: increases with every change, including enabling auth; for code that follows permissions.
    """

    def __init__(self) -> None:
        self.enabled = False
        self.revision = 1
        self.changed = 0
        self._users: dict[str, pb.User] = {}
        self._roles: dict[str, pb.Role] = {}
        #: The roles whose permissions are known to be sorted. A loaded one may come from any snapshot.
        self._sorted_roles: set[str] = set()
        #: The users of each role, so that deleting it does not visit all others.
        self._holders: dict[str, set[str]] = {}
        self._rights: dict[str, Rights] = {}
        self._dead_tokens: list[str | None] = []
        self._handlers: Mapping[Kind, tuple[type[Any], Callable[[Any, WriteBatch], None]]] = {
            Kind.AUTH_ENABLE: (pb.AuthEnableRequest, self._enable),
            Kind.AUTH_DISABLE: (pb.AuthDisableRequest, self._disable),
            Kind.USER_ADD: (pb.AuthUserAddRequest, self._user_add),
            Kind.USER_DELETE: (pb.AuthUserDeleteRequest, self._user_delete),
            Kind.USER_CHANGE_PASSWORD: (pb.AuthUserChangePasswordRequest, self._user_change_password),
            Kind.USER_GRANT_ROLE: (pb.AuthUserGrantRoleRequest, self._user_grant_role),
            Kind.USER_REVOKE_ROLE: (pb.AuthUserRevokeRoleRequest, self._user_revoke_role),
            Kind.ROLE_ADD: (pb.AuthRoleAddRequest, self._role_add),
            Kind.ROLE_DELETE: (pb.AuthRoleDeleteRequest, self._role_delete),
            Kind.ROLE_GRANT_PERMISSION: (pb.AuthRoleGrantPermissionRequest, self._role_grant_permission),
            Kind.ROLE_REVOKE_PERMISSION: (pb.AuthRoleRevokePermissionRequest, self._role_revoke_permission),
        }

    def load(
        self,
        settings: Iterable[tuple[bytes, bytes]],
        users: Iterable[tuple[bytes, bytes]],
        roles: Iterable[tuple[bytes, bytes]],
    ) -> None:
        for key, value in settings:
            if key == ENABLED_KEY:
                self.enabled = value == b"\1"
            elif key == REVISION_KEY:
                (self.revision,) = _REVISION.unpack(value)
        for _, value in users:
            user = pb.User.FromString(value)
            self._replace_user(user.name.decode(), user)
        for _, value in roles:
            role = pb.Role.FromString(value)
            self._roles[role.name.decode()] = role

    # -- reads

    def user(self, name: str) -> pb.User | None:
        """The stored user. The caller must not change it."""
        return self._users.get(name)

    def has_role(self, user: str, role: str) -> bool:
        known = self._users.get(user)
        return known is not None and role in known.roles

    def user_body(self, name: str) -> bytes:
        """AuthUserGetResponse without its header. Raises UserNotFound."""
        user = self._users.get(name)
        if user is None:
            raise UserNotFound
        return pb.AuthUserGetResponse(roles=user.roles).SerializeToString()

    def users_body(self) -> bytes:
        return pb.AuthUserListResponse(users=_in_order(self._users)).SerializeToString()

    def role_body(self, name: str) -> bytes:
        """AuthRoleGetResponse without its header. The role root has all permissions. Raises RoleNotFound."""
        role = self._roles.get(name)
        if role is None:
            raise RoleNotFound
        permissions = [_ROOT_PERMISSION] if name == ROOT else role.keyPermission
        return pb.AuthRoleGetResponse(perm=permissions).SerializeToString()

    def roles_body(self) -> bytes:
        return pb.AuthRoleListResponse(roles=_in_order(self._roles)).SerializeToString()

    def encoded(self) -> list[bytes]:
        """All of it, in an order that is the same on every member."""
        users = [self._users[name].SerializeToString() for name in _in_order(self._users)]
        roles = [self._roles[name].SerializeToString() for name in _in_order(self._roles)]
        return [b"%d %d %d" % (self.enabled, self.revision, len(users)), *users, *roles]

    def summary(self) -> str:
        """A readable description."""
        state = "on" if self.enabled else "off"
        return f"{state}, revision {self.revision}, {len(self._users)} user(s), {len(self._roles)} role(s)"

    def faults(self) -> Iterator[str]:
        """Descriptions of states that `apply` can never produce."""
        for name in _in_order(self._users):
            roles = list(self._users[name].roles)
            if roles != _in_order(set(roles)):
                yield f"user {name!r} has its roles out of order: {', '.join(roles)}"
            missing = [role for role in roles if role != ROOT and role not in self._roles]
            if missing:
                yield f"user {name!r} has roles that do not exist: {', '.join(missing)}"
        if self.enabled and not self.has_role(ROOT, ROOT):
            yield "auth is on, but root does not have the role root"

    # -- permission checks: raise ApiError if refused

    def check_known(self, who: Who) -> None:
        """Require any existing user."""
        if not self.enabled or who == MEMBER:
            return
        if not who.user:
            raise UserEmpty
        if who.user not in self._users:
            raise PermissionDenied

    def check_root(self, who: Who) -> None:
        """Require a user with the role root now. As in etcd, the revision of `who` is not checked."""
        if not self.enabled or who == MEMBER:
            return
        if not who.user:
            raise UserEmpty
        if who.user not in self._users:
            raise UserNotFound
        if not self.rights(who.user).root:
            raise PermissionDenied

    def _current_rights(self, who: Who) -> Rights:
        """The user's permissions now. After the first two errors, etcd's clients authenticate again."""
        if not who.user:
            raise UserEmpty
        if who.revision < self.revision:
            raise AuthOldRevision
        if who.user not in self._users:
            raise PermissionDenied
        return self.rights(who.user)

    def check(self, who: Who, action: Action) -> None:
        if not self.enabled or who == MEMBER or action.verb is _CALL:
            return
        if action.verb is _ADMIN:
            self.check_root(who)
        elif not allows(self._current_rights(who), action):
            raise PermissionDenied

    def check_keys(self, who: Who, keys: Sequence[bytes], *, write: bool) -> None:
        """Like `check` for each of these sorted keys."""
        if not keys or not self.enabled or who == MEMBER:
            return
        rights = self._current_rights(who)
        if not (rights.root or (rights.write if write else rights.read).cover_keys(keys)):
            raise PermissionDenied

    def is_free(self, who: Who) -> bool:
        """Whether no checks are needed: auth is off, or the user has the role root now."""
        if not self.enabled or who == MEMBER:
            return True
        return who.revision >= self.revision and self.rights(who.user).root

    def rights(self, user: str) -> Rights:
        """The user's permissions; none for a user that does not exist."""
        found = self._rights.get(user)
        if found is None:
            found = self._merge(user)
            if user in self._users:
                self._rights[user] = found
        return found

    def ranges(self, role: str, write: bool) -> list[KeyRange]:
        """The keys that a role may write, or read."""
        excluded = pb.Permission.READ if write else pb.Permission.WRITE
        permissions = self._roles[role].keyPermission if role in self._roles else ()
        return [KeyRange(each.key, each.range_end) for each in permissions if each.permType != excluded]

    def _merge(self, name: str) -> Rights:
        user = self._users.get(name)
        roles = list(user.roles) if user is not None else []
        read = [span for role in roles for span in self.ranges(role, False)]
        write = [span for role in roles for span in self.ranges(role, True)]
        return Rights(ROOT in roles, Spans(read), Spans(write))

    # -- changes

    def apply(self, kind: Kind, body: bytes, batch: WriteBatch) -> None:
        """Apply a change. Raises ApiError, with nothing changed, or DecodeError for a malformed body."""
        request_type, handler = self._handlers[kind]
        handler(request_type.FromString(body), batch)

    def take_dead_tokens(self) -> list[str | None]:
        """Users whose tokens have become void since the last call; None stands for all users.

        Not part of the state: each member handles its own tokens.
        """
        dead, self._dead_tokens = self._dead_tokens, []
        return dead

    def _enable(self, _request: pb.AuthEnableRequest, batch: WriteBatch) -> None:
        if self.enabled:
            return
        root = self._users.get(ROOT)
        if root is None:
            raise RootUserNotExist
        if ROOT not in root.roles:
            raise RootRoleNotExist
        self.enabled = True
        self.changed += 1
        self._dead_tokens.append(None)
        batch.put(BUCKET, ENABLED_KEY, b"\1")

    def _disable(self, _request: pb.AuthDisableRequest, batch: WriteBatch) -> None:
        if not self.enabled:
            return
        self.enabled = False
        self._dead_tokens.append(None)
        batch.put(BUCKET, ENABLED_KEY, b"\0")
        self._raise_revision(batch)

    def _user_add(self, request: pb.AuthUserAddRequest, batch: WriteBatch) -> None:
        if not request.name:
            raise UserEmpty
        if request.name in self._users:
            raise UserAlreadyExist
        kept = b"" if request.options.no_password else _kept(request.hashedPassword)
        options = pb.UserAddOptions(no_password=request.options.no_password)
        self._put_user(pb.User(name=request.name.encode(), password=kept, options=options), batch)
        self._raise_revision(batch)

    def _user_delete(self, request: pb.AuthUserDeleteRequest, batch: WriteBatch) -> None:
        if self.enabled and request.name == ROOT:
            raise InvalidAuthMgmt
        if request.name not in self._users:
            raise UserNotFound
        self._replace_user(request.name, None)
        batch.delete(USERS_BUCKET, request.name.encode())
        self._dead_tokens.append(request.name)
        self._raise_revision(batch)

    def _user_change_password(self, request: pb.AuthUserChangePasswordRequest, batch: WriteBatch) -> None:
        user = self._known_user(request.name)
        user.password = b"" if user.options.no_password else _kept(request.hashedPassword)
        self._put_user(user, batch)
        self._dead_tokens.append(request.name)
        self._raise_revision(batch)

    def _user_grant_role(self, request: pb.AuthUserGrantRoleRequest, batch: WriteBatch) -> None:
        """The role root may be granted before it exists. To grant a role twice changes nothing."""
        user = self._known_user(request.user)
        if request.role != ROOT and request.role not in self._roles:
            raise RoleNotFound
        if request.role in user.roles:
            return
        self._set_roles(user, [*user.roles, request.role], batch)
        self._raise_revision(batch)

    def _user_revoke_role(self, request: pb.AuthUserRevokeRoleRequest, batch: WriteBatch) -> None:
        if self.enabled and request.name == ROOT and request.role == ROOT:
            raise InvalidAuthMgmt
        user = self._known_user(request.name)
        if request.role not in user.roles:
            raise RoleNotGranted
        self._set_roles(user, [role for role in user.roles if role != request.role], batch)
        self._raise_revision(batch)

    def _role_add(self, request: pb.AuthRoleAddRequest, batch: WriteBatch) -> None:
        if not request.name:
            raise RoleEmpty
        if request.name in self._roles:
            raise RoleAlreadyExist
        self._put_role(pb.Role(name=request.name.encode()), batch)
        self._raise_revision(batch)

    def _role_delete(self, request: pb.AuthRoleDeleteRequest, batch: WriteBatch) -> None:
        if self.enabled and request.role == ROOT:
            raise InvalidAuthMgmt
        if request.role not in self._roles:
            raise RoleNotFound
        del self._roles[request.role]
        self._sorted_roles.discard(request.role)
        batch.delete(ROLES_BUCKET, request.role.encode())
        for name in _in_order(self._holders.get(request.role, ())):
            user = self._known_user(name)
            self._set_roles(user, [role for role in user.roles if role != request.role], batch)
        self._raise_revision(batch)

    def _role_grant_permission(self, request: pb.AuthRoleGrantPermissionRequest, batch: WriteBatch) -> None:
        if not request.HasField("perm"):
            raise PermissionNotGiven
        granted = request.perm
        # Checked as in etcd 3.5: 3.4 accepts a reversed range, which then grants nothing.
        if not granted.key or KeyRange(granted.key, granted.range_end).is_empty:
            raise InvalidAuthMgmt
        role = self._known_role(request.name)
        permissions = role.keyPermission
        places = _places_of(permissions, granted.key, granted.range_end)
        if places:
            permissions[places[0]].permType = granted.permType
        else:
            added = pb.Permission(permType=granted.permType, key=granted.key, range_end=granted.range_end)
            permissions.insert(bisect_right(permissions, granted.key, key=_key_of), added)
        self._put_role(role, batch)
        self._raise_revision(batch)

    def _role_revoke_permission(self, request: pb.AuthRoleRevokePermissionRequest, batch: WriteBatch) -> None:
        role = self._known_role(request.role)
        places = _places_of(role.keyPermission, request.key, request.range_end)
        if not places:
            raise PermissionNotGranted
        for place in reversed(places):
            del role.keyPermission[place]
        self._put_role(role, batch)
        self._raise_revision(batch)

    # -- storing changes

    def _known_user(self, name: str) -> pb.User:
        """A copy to modify and store: earlier callers of `user` may still use the old object."""
        known = self._users.get(name)
        if known is None:
            raise UserNotFound
        copy = pb.User()
        copy.CopyFrom(known)
        return copy

    def _known_role(self, name: str) -> pb.Role:
        """A copy to modify and store, because protobuf never frees what is deleted from a message.

        Its permissions are sorted by key. Those of one key stay in the order in which they were granted, as in etcd.
        """
        known = self._roles.get(name)
        if known is None:
            raise RoleNotFound
        if name not in self._sorted_roles:
            return pb.Role(name=known.name, keyPermission=sorted(known.keyPermission, key=_key_of))
        copy = pb.Role()
        copy.CopyFrom(known)
        return copy

    def _set_roles(self, user: pb.User, roles: list[str], batch: WriteBatch) -> None:
        del user.roles[:]
        user.roles.extend(sorted(roles, key=str.encode))
        self._put_user(user, batch)

    def _put_user(self, user: pb.User, batch: WriteBatch) -> None:
        self._replace_user(user.name.decode(), user)
        batch.put(USERS_BUCKET, user.name, user.SerializeToString())

    def _replace_user(self, name: str, user: pb.User | None) -> None:
        old = self._users.pop(name, None)
        for role in dict.fromkeys(() if old is None else old.roles):  # a damaged user may have a role twice
            self._holders[role].remove(name)
            if not self._holders[role]:
                del self._holders[role]
        if user is not None:
            self._users[name] = user
            for role in user.roles:
                self._holders.setdefault(role, set()).add(name)

    def _put_role(self, role: pb.Role, batch: WriteBatch) -> None:
        """The record is etcd's, and has the whole role. So each change copies and encodes all of its permissions."""
        name = role.name.decode()
        self._roles[name] = role
        self._sorted_roles.add(name)
        batch.put(ROLES_BUCKET, role.name, role.SerializeToString())

    def _raise_revision(self, batch: WriteBatch) -> None:
        self.revision += 1
        self.changed += 1
        self._rights.clear()
        batch.put(BUCKET, REVISION_KEY, _REVISION.pack(self.revision))


def _kept(hashed: str) -> bytes:
    """The hash computed before the proposal. Raises NoPasswordUser for invalid base64, as etcd does."""
    try:
        return b64decode(hashed, validate=True)
    except ValueError:
        raise NoPasswordUser from None


def _places_of(permissions: Sequence[pb.Permission], key: bytes, range_end: bytes) -> list[int]:
    """Where sorted permissions have this range. A role from etcd may have it more than once."""
    first = bisect_left(permissions, key, key=_key_of)
    end = bisect_right(permissions, key, key=_key_of)
    return [place for place in range(first, end) if permissions[place].range_end == range_end]


def _in_order(names: Iterable[str]) -> list[str]:
    """Sorted by the bytes of the names, as they are stored."""
    return sorted(names, key=str.encode)

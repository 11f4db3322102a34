"""Reports the errors of calls as etcdctl does, with a next step."""

from __future__ import annotations

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran_cli.ctl.denials import profile_step
from trimaran_cli.ctl.exits import EXIT_BAD_CONNECTION, EXIT_ERROR, Failed
from trimaran_cli.ctl.flags import current_endpoints
from trimaran_client.data.batching import is_too_large
from trimaran_client.remote.endpoint import is_directory
from trimaran_client.remote.failures import ConnectionLost, MixedClusters, NotSent
from trimaran_client.undo.errors import HistoryCompacted, TimesUnavailable

#: The remedy for each error whose etcd message does not give one.
_NEXT: tuple[tuple[type[ApiError], str], ...] = (
    (
        NotSent,
        "check --endpoints (or ETCDCTL_ENDPOINTS), that a server is listening, and whether it needs TLS, --cacert or --cert",
    ),
    (ConnectionLost, "the request may have been applied: check before you retry"),
    (MixedClusters, "list the members of only one cluster in --endpoints"),
    (errors.NotSupportedForLearner, "add a voting member to --endpoints"),
    (errors.UserEmpty, "pass --user NAME, or the --cert or --auth-jwt-token that the cluster's policy requires"),
    (errors.AuthFailed, "check --user and its password"),
    (errors.InvalidAuthToken, "log in with --user NAME, or pass another --auth-jwt-token"),
    (
        errors.PermissionDenied,
        "see which rule decides: trimaran auth can-i. An administrator grants access in the policy file "
        "if the members have one, or with trimaran role grant-permission if they use stored roles",
    ),
    (
        errors.NoSpace,
        "free up space: see trimaran usage, and delete keys. If the members keep all history, also compact, "
        "then trimaran alarm disarm",
    ),
    (HistoryCompacted, "older keys are in the backups: see docs/backup.md, and trimaran revert --from URL"),
    (TimesUnavailable, "use a revision instead of a time; trimaran history KEY lists the revisions"),
    (errors.Compacted, "this revision was compacted: use a newer one"),
    (errors.RootUserNotExist, "create the user first: trimaran user add root"),
    (
        errors.DeadlineExceeded,
        "check whether there is a leader: trimaran endpoint status; or increase --command-timeout",
    ),
    (errors.NoLeader, "check which members are running: trimaran endpoint status --cluster"),
    (errors.LeaseNotFound, "list the leases: trimaran lease list"),
    (errors.MemberNotFound, "list the members: trimaran member list"),
)


def failed(error: ApiError, exit_code: int = EXIT_ERROR, template: str = "{}") -> Failed:
    """The error for the command. As in etcdctl, which logs in first, a rejected login counts as a failed connection."""
    code = EXIT_BAD_CONNECTION if isinstance(error, errors.AuthFailed) else exit_code
    return Failed(template.format(text_of(error)), code, next_step(error))


def text_of(error: ApiError) -> str:
    """Format an error as etcdctl does: plain text for one in etcd's table, and Go's form for any other status."""
    return error.go_text if isinstance(error, errors.StatusError) else error.text


def next_step(error: ApiError) -> str:
    if is_too_large(error):  # a mirror's note names the key
        return "; ".join(getattr(error, "__notes__", ()))
    if isinstance(error, NotSent) and (endpoints := current_endpoints()) and all(map(is_directory, endpoints)):
        return ""  # the error has the reason, and a directory needs neither a server nor TLS
    return profile_step(error) or next((step for kind, step in _NEXT if isinstance(error, kind)), "")

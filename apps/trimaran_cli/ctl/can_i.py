"""`trimaran auth can-i`: asks a member whether an action is allowed. trimaran_can_i is the other side."""

from __future__ import annotations

from base64 import b64encode
from typing import Any, Final

import click
from google.protobuf.json_format import MessageToDict
from google.protobuf.struct_pb2 import Struct

from trimaran.api.errors import ApiError, PermissionDenied, StatusCode
from trimaran.api.services import SPECS
from trimaran_cli.ctl.denials import profile_step
from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.printer import emit, show_json, unsupported
from trimaran_cli.ctl.ranges import key_range
from trimaran_cli.ctl.session import run
from trimaran_client.remote.connecting import RemoteClient

_PATH: Final = "/trimaran.Authorization/CanI"
_KEY_RPCS: Final = {"read": "KV/Range", "write": "KV/Put", "watch": "Watch/Watch"}
#: As in kubectl, "no" is 1. Errors have another status, so that a script can tell them from a denial.
_EXIT_NO: Final = 1
_EXIT_FAILED: Final = 2


@command("can-i", words="read|write|watch KEY [RANGE_END] | admin RPC")
@click.option("--prefix", is_flag=True, help="Ask about all keys with this prefix.")
@click.option("--from-key", is_flag=True, help="Ask about all keys from this one on.")
@click.option("--as", "as_user", metavar="USER", help="Ask about this user instead of the caller.")
@click.option(
    "--as-group", "as_groups", metavar="GROUP", multiple=True, help="Ask about a member of this group. Repeatable."
)
@click.option("--as-anonymous", is_flag=True, help="Ask about a caller without credentials.")
@click.option("--quiet", "-q", is_flag=True, help="Print nothing; only set the exit status.")
def can_i(
    settings: Settings,
    words: tuple[str, ...],
    prefix: bool,
    from_key: bool,
    as_user: str | None,
    as_groups: tuple[str, ...],
    as_anonymous: bool,
    quiet: bool,
) -> None:
    """Check whether an action is allowed, and show the authorizer and rule that decide.

    The exit status is 0 for yes, 1 for no, and higher for an error. Asking about someone else needs admin permission.
    """
    if settings.write_out not in ("simple", "json"):
        raise unsupported(settings.write_out)
    if as_user == "" or "" in as_groups:
        bad_args("--as and --as-group need a name")
    if as_anonymous and (as_user or as_groups):
        bad_args("--as-anonymous cannot be combined with --as or --as-group")
    question = Struct()
    question.update(_action(words, prefix, from_key))
    try:
        question.update({"user": as_user or "", "groups": list(as_groups), "anonymous": as_anonymous})
    except UnicodeError:
        bad_args("the names of users and groups must be UTF-8")
    answer = _ask(settings, question)
    if not quiet and settings.write_out == "json":
        show_json(dict(sorted(answer.items())))
    elif not quiet:
        why = ": ".join(filter(None, (answer["authorizer"], answer["reason"])))
        emit([f"{'yes' if answer['allowed'] else 'no'} - {why}"])
    if not answer["allowed"]:
        click.get_current_context().exit(_EXIT_NO)


def _action(words: tuple[str, ...], prefix: bool, from_key: bool) -> dict[str, str]:
    if len(words) == 2 and words[0] == "admin" and not (prefix or from_key):
        return {"verb": "admin", "rpc": _admin_rpc(words[1])}
    if len(words) not in (2, 3) or words[0] not in _KEY_RPCS:
        bad_args("auth can-i needs read, write or watch and a key, or admin and an RPC such as Compact")
    key, range_end = key_range(words[1:], prefix=prefix, from_key=from_key)
    if not key:
        bad_args("the key is empty: add --prefix to ask about all keys")
    rpc = "KV/DeleteRange" if words[0] == "write" and range_end else _KEY_RPCS[words[0]]
    return {
        "verb": words[0],
        "rpc": f"/etcdserverpb.{rpc}",
        "key": b64encode(key).decode(),
        "range_end": b64encode(range_end).decode(),
    }


def _admin_rpc(name: str) -> str:
    admin = {path.rpartition("/")[2]: path for path, spec in SPECS.items() if spec.may_need_admin}
    for each, path in admin.items():
        if each.lower() == name.lower():
            return path
    if not name.startswith("/"):  # otherwise a full gRPC path, as for a services plugin
        bad_args(f"{name!r} is not an admin RPC: expected one of {', '.join(sorted(admin))}")
    return name


def _ask(settings: Settings, question: Struct) -> dict[str, Any]:
    async def work(client: RemoteClient) -> bytes:
        try:
            return await client.backend.call(_PATH, question.SerializeToString())
        except PermissionDenied as error:
            step = profile_step(error) or "asking about someone else needs admin permission"
            raise Failed(error.text, _EXIT_FAILED, step) from error
        except ApiError as error:
            if error.code != StatusCode.UNIMPLEMENTED:
                raise
            message = "the server does not support can-i: it is etcd, an older trimaran, or lacks the service can_i"
            raise Failed(message, _EXIT_FAILED, "see the stored roles: trimaran user get NAME --detail") from error

    return MessageToDict(Struct.FromString(run(settings, work, _EXIT_FAILED)))

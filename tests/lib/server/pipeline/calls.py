"""Requests and rules for tests of members in a plain loop."""

from trimaran.api import messages as pb
from trimaran.hooks.policy import Verb, allow

KV, LEASE, AUTH = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Auth/"
PUT, WATCH, LOCK = KV + "Put", "/etcdserverpb.Watch/Watch", "/v3lockpb.Lock/Lock"
OK, DENIED = (0, ""), (7, "etcdserver: permission denied")


def everything(principal, action):
    return allow("everything")


def under(prefix):
    return lambda principal, action: (
        allow(prefix.decode()) if action.verb is Verb.CALL or action.within(prefix) else None
    )


def put(guarded, key, user="idle", **fields):
    return guarded.call(PUT, pb.PutRequest(key=key, **fields), user)


def puts(*keys):
    return pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in keys])


def watch(guarded, *keys, user="idle"):
    call, handler = guarded.stream(WATCH, user)
    for key in keys:
        handler.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)).SerializeToString())
    return call, handler


def story(call):
    """The responses: the keys of events, or what happened to a watch."""
    kinds = {(True, False): "created", (True, True): "refused", (False, True): "ended"}
    return [
        each for message in call.messages
        for each in [event.kv.key for event in message.events] or [kinds[message.created, message.canceled]]
    ]  # fmt: skip

"""Plugins see a put with a TTL as a LeaseGrant and a Put or Txn, so their rules for those apply to it."""

import json
from functools import partial

import pytest

import trimaran
from trimaran import errors
from trimaran.api import messages as pb
from trimaran.api.expiring_put import EXPIRING_PUT, parse_expiring_put
from trimaran.hooks.policy import AdmissionCheck, allow, deny
from trimaran_server.pipeline.report import first_range

GRANT, PUT, TXN = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn"
opened = partial(trimaran.open_node_blocking, storage="memory")


@pytest.mark.parametrize(("rpc", "method"), [(GRANT, "put"), (PUT, "put"), (TXN, "put_if_missing")])
@pytest.mark.parametrize("kind", ["authorization", "admission"])
def test_plugin_that_refuses_either_request_refuses_the_whole_put(kind, rpc, method):
    plugins = {
        "authorization": lambda _, action: deny() if action.rpc == rpc else allow(),
        "admission": AdmissionCheck(
            lambda request: errors.PermissionDenied() if request.rpc == rpc else None, every_request=True
        ),
    }
    with opened(**{kind: [plugins[kind]]}) as node:
        with pytest.raises(errors.PermissionDenied):
            getattr(node, method)("k", b"", ttl_s=60)
        assert (node.get("k"), node.leases()) == (None, ())


def test_admission_check_sees_the_lease_and_its_ttl():
    seen, finished = [], []
    with opened(admission=[AdmissionCheck(seen.append, every_request=True, finished=finished.append)]) as node:
        node.put("k", b"v", ttl_s=60)
        put, grant = seen
        assert finished == seen
        lease = node.get("k").lease
    assert (put.actions, put.puts) == ([("write", PUT, b"k", b"")], [(b"k", b"v", lease)])
    assert grant.details == {"TTL": "60", "ID": str(lease)}


def test_put_gets_another_lease_if_its_id_is_taken_before_it_is_applied():
    def take_the_first_id(request):
        if not taken:
            taken.append(node.lease_grant(600, lease_id=request.puts[0].lease).id)

    taken = []
    with opened(admission=[AdmissionCheck(take_the_first_id, timeout_s=60)]) as node:
        node.put("k", b"", ttl_s=60)
        kv = node.get("k")
        assert (kv.version, sorted(node.leases())) == (1, sorted([*taken, kv.lease]))


def limited(**limits):
    return opened(admission=["limits"], plugin_options={"admission.limits": {"limit_embedded": True, **limits}})


def test_limits_count_the_key_and_its_current_lease():
    with limited(max_leases=2, prefixes={"one/": {"max_keys": 1}}) as node:
        for _ in range(4):
            node.put("one/a", b"", ttl_s=600)
            assert not node.put_if_missing("one/a", b"", ttl_s=600)
        with pytest.raises(errors.NoSpace):
            node.put("one/b", b"", ttl_s=600)
        node.increment("second", ttl_s=600)
        with pytest.raises(errors.NoSpace):
            node.put("third", b"", ttl_s=600)


def test_rate_limit_counts_one_request():
    with limited(requests_per_second=0.001, burst=1) as node:
        node.put("k", b"", ttl_s=600)
        with pytest.raises(errors.RequestTooManyRequests):
            node.put("k", b"", ttl_s=600)


def test_schema_validates_the_value():
    options = {"admission.schema": {"prefixes": {"k": {"type": "boolean"}}}}
    with opened(admission=["schema"], plugin_options=options) as node:
        with pytest.raises(errors.ApiError, match="does not match its schema"):
            node.put("k", b"1", ttl_s=600)
        assert node.put_if_missing("k", b"true", ttl_s=600)


def test_audit_log_has_a_grant_for_each_key_that_was_written(tmp_path):
    path = tmp_path / "audit.log"
    with opened(observers=["audit"], plugin_options={"observer.audit": {"file": str(path)}}) as node:
        node.put_if_missing("k", b"", ttl_s=600)
        node.put_if_missing("k", b"", ttl_s=600)
        node.put("k", b"", ttl_s=60)
        lease = str(node.get("k").lease)
    *_, grant, put = lines = [json.loads(line) for line in path.read_text().splitlines()]
    expected = [(GRANT, 2, None), (TXN, 2, True), (TXN, 2, False), (GRANT, 3, None), (PUT, 3, None)]
    assert [(line["rpc"], line["revision"], line.get("succeeded")) for line in lines] == expected
    assert (grant["details"], grant["via"]) == ({"TTL": "60", "ID": lease}, EXPIRING_PUT)
    assert (put["keys"], put["leases"]) == ([{"verb": "write", "key": "k"}], [lease])


def test_diagnostics_name_the_key_and_the_client_of_its_lease():
    request = pb.ExpiringPutRequest(TTL=600, put=pb.PutRequest(key=b"k"))
    assert first_range(parse_expiring_put(request.SerializeToString())) == (b"k", b"")
    with opened() as node:
        node.call(EXPIRING_PUT, request, pb.ExpiringPutResponse)
        (lease,) = node.call("/trimaran.Diagnostics/Leases", pb.LeasesRequest(), pb.LeasesResponse).leases
        assert lease.address

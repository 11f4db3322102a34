"""The `schema` admission check, with its real validator processes."""

import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import trimaran
from tests.plugins.auth.issuer import issuer
from tests.plugins.context import Context, lines_run, putting
from trimaran.api.errors import ApiError, StatusCode
from trimaran.hooks.loader import PluginError
from trimaran.hooks.policy import AdmissionCheck
from trimaran_schema import trimaran_admission
from trimaran_schema.workers import Workers
from trimaran_settings.plugin_options import with_option_flags

SERVICE = {
    "type": "object",
    "required": ["port"],
    "properties": {"port": {"$ref": "#/$defs/port"}, "ip": {"format": "ipv4"}, "name": {"pattern": "^(a+)+$"}},
    "$defs": {"port": {"type": "integer", "maximum": 65535}},
}
#: Explaining a mismatch takes time that doubles with each level of nesting.
EXPONENTIAL = {"anyOf": [{"type": "array", "items": {"$ref": "#"}, limit: 1} for limit in ("minItems", "maxItems")]}


@pytest.fixture(scope="module")
def admit(tmp_path_factory):
    file = tmp_path_factory.mktemp("schema") / "service.json"
    file.write_text(json.dumps(SERVICE, indent=1), encoding="utf-8-sig", newline="\r\n")
    prefixes = {"app/": str(file), "app/locks/": True, "app/names/": {"type": "string"}}
    with Context(trimaran_admission(), prefixes=prefixes) as context:
        yield context.opened.admit


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (b"app/k", b'{"port": 80}'),
        (b"app/k", None),
        (b"app", b"?"),
        (b"app/locks/1", b""),
        (b"app/names/1", b'"\\ud83d\\ude00"'),
    ],
)
def test_valid_and_unaffected_values_are_accepted(admit, key, value):
    assert admit(putting(key, value=value)) is None


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (b'{"port": 70000}', "does not match its schema at /port: .*maximum of 65535"),
        (b"{}", 'does not match its schema: "port" is a required property'),
        (b'{"port": 1, "ip": "x"}', "does not match its schema at /ip"),
        (b'{"port": 1, "name": "' + b"a" * 100_000 + b'b"}', "does not match its schema at /name: .{,100}$"),
        (b"", "is empty"),
        (b"port: 80", "is not valid JSON: Expecting value: line 1 column 1"),
        (b"\xff", "is not valid JSON"),
        (b'{"port": "x", "port": 80}', "is not valid JSON: an object has the same name twice"),
        (b'{"port": NaN}', "is not valid JSON: NaN is not a finite number"),
        (b'{"port": 1e999}', "is not valid JSON: 1e999 is not a finite number"),
        (b'{"port": 1, "name": "\\ud800"}', "is not valid JSON: a string has half of a surrogate pair"),
        (b"[" * 500_000 + b"]" * 500_000, "is nested too deeply"),
    ],
    ids=lambda value: repr(value[:30]),
)
def test_a_rejection_names_the_key_and_the_reason(admit, value, reason):
    request = putting(b"other", b"app/good", value=b'{"port": 80}')
    request.puts.extend(putting(b"app/bad", b"app/later", value=value).puts)
    assert re.match(f"the value of 'app/bad' {reason}", admit(request))
    assert admit(putting(b"app/k", value=b'{"port": 80}')) is None


def test_concurrent_requests_get_their_own_results(admit):
    requests = [putting(b"app/k", value=b'{"port": %d}' % port) for port in range(65_500, 65_600)]
    with ThreadPoolExecutor(3) as pool:
        assert [problem is None for problem in pool.map(admit, requests)] == [True] * 36 + [False] * 64


def test_a_validator_that_was_killed_is_replaced_and_none_outlives_the_plugin():
    workers = Workers({"a": "{}"}, 1)
    killed = workers._idle[0].process
    killed.kill()
    killed.wait()
    assert workers.first_problem([("a", b"1")]) is None
    replacement = workers._idle[0].process
    workers.close()
    assert replacement.returncode is not None


def test_a_pathological_value_is_rejected_and_the_member_keeps_serving():
    # Older validators allocate fast enough to reach the default memory limit first.
    options = {"admission.schema": {"prefixes": {"a/": EXPONENTIAL}, "cpu_limit_s": 0.1, "memory_limit_bytes": 4 << 30}}
    with trimaran.open_node_blocking(storage="memory", admission=["schema"], plugin_options=options) as node:
        with pytest.raises(ApiError, match=r"the value of 'a/k' takes more than 0\.1 s to validate") as rejected:
            node.put("a/k", b"[" * 60 + b"1" + b"]" * 60)
        assert rejected.value.code == StatusCode.INVALID_ARGUMENT
        assert node.get("a/k") is None
        node.put("a/k", b"[[]]")


def test_a_large_value_is_rejected_without_collecting_its_errors():
    either = {"anyOf": [{"items": {"type": "string"}}, {"items": {"type": "null"}}]}
    with Context(trimaran_admission(), prefixes={"a/": either, "b/": {"type": "object"}}, cpu_limit_s=30) as context:
        for key, item, count in [(b"a/k", b"1", 200_000), (b"b/k", b'{"":0}', 200_000)]:
            problem = context.opened.admit(putting(key, value=b"[%s]" % b",".join([item] * count)))
            assert problem.endswith("does not match its schema")


def nested_arrays(size_bytes):
    return b"[%s]" % b",".join([b"[" * 50 + b"]" * 50] * (size_bytes // 101))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit")
@pytest.mark.parametrize("value", [nested_arrays(1 << 20), b"[" * 60 + b"1" + b"]" * 60], ids=["parsing", "validating"])
def test_a_value_that_needs_too_much_memory_is_rejected(value):
    options = {"prefixes": {"a/": EXPONENTIAL}, "cpu_limit_s": 30, "memory_limit_bytes": 32 << 20}
    with Context(trimaran_admission(), **options) as context:
        assert context.opened.admit(putting(b"a/k", value=value)).endswith("more than 32 MiB of memory to validate")
        assert context.opened.admit(putting(b"a/k", value=b"[[]]")) is None


@pytest.mark.parametrize(
    "value",
    [nested_arrays(3 << 20), b"[%s]" % b",".join([b'{"":' * 50 + b"0" + b"}" * 50] * 6000)],
    ids=["arrays", "objects"],
)
def test_the_default_memory_limit_fits_wasteful_valid_values(value):
    with Context(trimaran_admission(), prefixes={"a/": {"type": "array"}}, cpu_limit_s=30) as context:
        assert context.opened.admit(putting(b"a/k", value=value)) is None


def test_a_process_is_sent_only_the_schemas_that_it_needs():
    workers = Workers({str(number): json.dumps({"const": number}) for number in range(100)}, 1)
    assert workers.first_problem([("7", b"7"), ("8", b"8"), ("7", b"8")])[0] == 2
    assert workers._idle[0].compiled == {"7", "8"}
    workers.close()


def test_finding_a_schema_does_not_take_longer_with_more_prefixes():
    def work(count):
        with Context(trimaran_admission(), prefixes={f"{n:04}/": {"type": "null"} for n in range(count)}) as context:
            assert context.opened.admit(putting(b"%04d/k" % (count - 1), value=b"1"))
            return lines_run(lambda: context.opened.admit(putting(b"other")))

    assert work(2000) == work(2)


def test_a_check_with_prefixes_sees_only_writes_under_them():
    seen = []
    check = AdmissionCheck(lambda request: seen.append(request.actions[0].key), prefixes=[b"b/"])
    with trimaran.open_node_blocking(storage="memory", admission=[check]) as node:
        node.put("a/k", b"")
        node.put("b/k", b"")
        node.delete_range("a", "b/")
        node.delete_range("a1", "c")
    assert seen == [b"b/k", b"a1"]


def test_references_are_never_fetched(tmp_path):
    (tmp_path / "other.json").write_text("{}")
    with issuer() as server:
        for schema in ({"$ref": server.url}, {"$schema": server.url}, {"$ref": (tmp_path / "other.json").as_uri()}):
            with pytest.raises(ValueError, match='the schema of prefix "a/" is invalid'):
                Context(trimaran_admission(), prefixes={"a/": schema})
        assert server.asked == []


@pytest.mark.parametrize(
    ("prefixes", "message"),
    [
        ({}, "no schema is set"),
        ({"a/": True}, "no schema is set"),
        ({"a/": {"typ": "string"}}, '"typ" is not a JSON Schema keyword: did you mean "type"?'),
        ({"a": {"v1": {"json": {"type": "string"}}}}, 'write prefixes."a.v1.json"'),
        ({"a": {"type": "string", "v1/": "v1.json"}}, 'write prefixes."a.v1/"'),
        ({"a/": 5}, "must be a file name, a table, or true"),
        ({"a/": "missing.json"}, "cannot read missing.json"),
        ({"a/": __file__}, 'the schema of prefix "a/" is invalid: Ex'),
        ({"a/": {"type": "text"}}, 'the schema of prefix "a/" is invalid at /type: "text"'),
    ],
)
def test_mistakes_are_reported(prefixes, message):
    with pytest.raises((PluginError, ValueError), match=re.escape(message)):
        Context(trimaran_admission(), prefixes=prefixes)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ('{"properties": {"replicas": {"type": "Integer"}}}', ' at /properties/replicas/type: "Integer" '),
        ('{"type": "object",\n}', ": .*line [12] column"),
        ('{"type": "object", "type": "array"}', ': .*twice: "type"'),
        ('{"$ref": "#/$defs/port"}', r": .*/\$defs/port"),
    ],
)
def test_an_error_in_a_schema_names_the_file_and_the_place(content, message, tmp_path):
    (tmp_path / "app.json").write_text(content)
    with pytest.raises(ValueError, match=rf'app\.json: the schema of prefix "b/" is invalid{message}'):
        Context(trimaran_admission(), prefixes={"a/": {}, "b/": tmp_path / "app.json"})


def from_flags(*flags):
    given = [f"admission.schema.{flag}".split("=", 1) for flag in flags]
    return Context(trimaran_admission(), **with_option_flags({}, given)["admission.schema"])


def test_a_prefix_split_at_a_dot_is_refused_with_a_flag_that_works():
    with pytest.raises(PluginError, match="is not a schema") as refused:
        from_flags("prefixes./example.com/ports/=port.json")
    advice = re.search("--plugin-option 'admission.schema.(.*)'", str(refused.value))[1]
    with from_flags(advice.replace("...", '{type = "integer"}'), "prefixes./locks/=true") as context:
        assert "does not match" in context.opened.admit(putting(b"/example.com/ports/web", value=b"[]"))
        assert context.opened.admit(putting(b"/locks/1", value=b"")) is None


@pytest.mark.parametrize(
    ("keyword", "meant"),
    [
        ("requird", "required"),
        ("tpye", "type"),
        ("max_length", "maxLength"),
        ("ref", "$ref"),
        ("propertys", "properties"),
    ],
)
def test_misspelled_keyword_that_restricts_values_is_refused(keyword, meant):
    schema = {"type": "array", "items": {keyword: 1}}
    with pytest.raises(ValueError, match=re.escape(f'"{keyword}" at /items: write "{meant}"')):
        Context(trimaran_admission(), prefixes={"a/": schema})


def test_prefix_with_a_wildcard_is_refused_unless_it_is_literal():
    prefixes = {"a/*/": {"type": "object"}}
    with pytest.raises(PluginError, match="there are no wildcards"):
        Context(trimaran_admission(), prefixes=prefixes)
    with Context(trimaran_admission(), prefixes=prefixes, literal=["a/*/"]) as context:
        assert "does not match" in context.opened.admit(putting(b"a/*/k", value=b"[]"))


@pytest.mark.parametrize(
    ("prefix", "schema", "warning"),
    [
        ("a/", {"name": "web", "port": 80}, "accepts any JSON value"),
        ("a/", {"title": "Port", "$defs": {"port": {"type": "integer"}}}, "accepts any JSON value"),
        ("a/", {"type": "object", "discriminator": "x"}, '"discriminator", which is ignored'),
        ("a/", {"type": "object", "example": "x"}, '"example", which is ignored'),
        ("a/", {"type": "object", "note": "x"}, '"note", which is ignored'),
        ("a/", {"type": "object", "constraints": "x"}, '"constraints", which is ignored'),
        ("a/", {"allOf": [{"properties": {"a": {"max": 1}}}]}, '"max" at /allOf/0/properties/a,'),
        ("a/", {"format": "ip4"}, "has a format that is not checked"),
    ],
)
def test_suspicious_schema_is_loaded_with_a_warning(prefix, schema, warning, tmp_path):
    (tmp_path / "app.json").write_text(json.dumps(schema))
    sound = {"b/": SERVICE | {"x-owner": "web", "default": {"port": 80}}, "c/": {}, "d/": EXPONENTIAL}
    with Context(trimaran_admission(), prefixes={prefix: tmp_path / "app.json", **sound}) as context:
        [logged] = context.logged("schema_suspicious")
    assert warning in logged["reason"]

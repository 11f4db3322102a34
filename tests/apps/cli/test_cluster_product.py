"""`cluster init --config-file` and `--tiebreaker`, and what later commands make of them."""

import tomllib
from pathlib import Path

import pytest

from tests.apps.cli.composed import cli
from tests.lib.settings.sources import write
from tests.servers import free_ports
from trimaran_host.shared.profile import read_profile
from trimaran_settings.keywords import resolve

CHECK = """
from dataclasses import dataclass
from pathlib import Path
from trimaran.hooks import hookimpl
from trimaran.hooks.policy import AdmissionPlugin
@dataclass
class Options:
    rules: Path = Path()
    dsn: str = ""
@hookimpl
def trimaran_admission():
    return AdmissionPlugin("check", "", lambda context: lambda request: None, options_type=Options)
"""
WITH_CHECK = 'admission = "{config_dir}/check.py"\n[plugins.admission.check]\n'
WITH_POLICY = 'authorization = "policy"\npolicy_file = "{config_dir}/roles.toml"\n'


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write("product/check.py", CHECK)


def init(text, *flags, code=0):
    write("product/product.toml", text)
    output = cli(
        "cluster", "init", "prod", "--port", free_ports(6), "--config-file", "product/product.toml", *flags, code=code
    )
    assert Path("prod").exists() == (code == 0)
    return output


def member(name="m2"):
    return resolve({"config_file": f"prod/{name}/member.toml"})


def roles():
    return tomllib.loads(Path("prod/m2/policy.toml").read_text())["roles"]


@pytest.mark.parametrize(
    ("written", "source"),
    [
        ("{config_dir}/my rules.txt", "product/my rules.txt"),
        ("{config_dir}/more/rules.txt", "product/more/rules.txt"),
        ("{config_dir}/../rules.txt", "rules.txt"),
        ("here/rules.txt", "here/rules.txt"),
    ],
)
def test_input_file_is_copied_to_the_top_of_each_folder(tmp_path, written, source):
    write(source, "rules")
    write("product/db.crt", "certificate")
    assert "Copied to each member" in init(
        f'{WITH_CHECK}rules = "{written}"\ndsn = "host=db ca={{config_dir}}/db.crt user=me"'
    )
    folder, options = tmp_path / "prod/m2", member().config.plugin_options["admission.check"]
    assert options == {"rules": str(folder / Path(source).name), "dsn": f"host=db ca={folder}/db.crt user=me"}
    assert (Path(options["rules"]).read_text(), (folder / "db.crt").read_text()) == ("rules", "certificate")
    assert str(tmp_path) not in (folder / "member.toml").read_text()


def test_members_share_no_output_and_keep_their_own_identity(tmp_path):
    write("product/audit.log", "of a trial run")
    output = init(f"""
        name = "dev"
        data_dir = "{{config_dir}}/data"
        listen-client-urls = "http://127.0.0.1:1"
        backup-url = "{{config_dir}}/backup"
        backup-retention = "30d"
        audit-log = "{{config_dir}}/audit.log"
        log-outputs = "stderr,{tmp_path}/shared.log"
        auto_compaction_retention = "3h"
        quota-backend-bytes = 123456789
        pages = ""
    """)
    assert "need none: name, data-dir, listen-client-urls, backup-url." in output
    folder, (config, values, *_) = tmp_path / "prod/m2", member()
    assert (config.name, config.data_dir, values["backup_url"]) == ("m2", folder / "data", f"{folder}/../backup")
    assert (values["audit_log"], values["log_outputs"]) == (f"{folder}/audit.log", f"stderr,{folder}/server.log")
    assert not (folder / "audit.log").exists()
    assert (config.auto_compaction_retention, values["backup_retention"]) == (3 * 3600, 30 * 86400)
    assert (config.quota_backend_bytes, config.pages) == (123456789, ())


def test_option_in_a_table_counts_as_its_setting(tmp_path):
    write("product/old.crl", "")
    tables = (
        '[plugins.tasks.backup]\nretention-s = 86400\n[plugins.frontend.etcd]\nclient_crl_file = "{config_dir}/old.crl"'
    )
    assert "need none: client-crl-file." in init(f'backup-url = "{tmp_path}/backup"\n{tables}')
    assert member().config.plugin_options["tasks.backup"] == {"url": f"{tmp_path}/backup", "retention_s": 86400}


@pytest.mark.parametrize(
    ("written", "is_copied"), [("product/k", True), ("{config_dir}/k", True), ("HERE/product-keys/k", False)]
)
def test_file_in_the_options_of_auth_token(tmp_path, written, is_copied):
    for folder in ("product", "product-keys"):
        write(f"{folder}/k", "0123456789" * 8)
    init(f'auth-token = "jwt,priv-key={written.replace("HERE", str(tmp_path))},sign-method=HS256"')
    used = Path(member().config.plugin_options["auth.jwt"]["priv_key"])
    assert used == tmp_path / ("prod/m2/k" if is_copied else "product-keys/k")
    assert used.exists()


def test_flags_override_the_file():
    text = f'backup-url = "s3://bucket/dev"\nbackup-interval = "1s"\nstorage = "memory"\n{WITH_CHECK}dsn = "file"'
    text += "\n[plugins.tasks.backup]\nretention_s = 86400"
    init(text, "--storage", "sqlite", "--no-backup", "--plugin-option", "admission.check.dsn=flag")
    config = member().config
    assert (config.storage, config.tasks, config.plugin_options["admission.check"]) == ("sqlite", (), {"dsn": "flag"})


@pytest.mark.parametrize(
    "policy",
    [
        '[roles.root]\nusers = ["olga"]\n[roles.app]\nembedded = true\n[[roles.app.allow]]\nprefix = "a/"\naccess = "read"',
        'roles.root.users = ["olga"]\nroles.app = { embedded = true, allow = [{ prefix = "a/", access = "read" }] }',
    ],
    ids=["tables", "inline"],
)
def test_merged_policy_widens_no_role(policy):
    write("product/roles.toml", policy)
    init(WITH_POLICY)
    cli("cluster", "add-user", "prod", "task:feed", "--prefix", "feeds/", "--read-prefix", "app/")
    merged = roles()
    assert merged.keys() == {"root", "backup", "product-root", "app", "user-task:feed"}
    assert (merged["root"]["users"], merged["product-root"]) == (["root"], {"users": ["olga"]})
    assert merged["app"] == {"embedded": True, "allow": [{"prefix": "a/", "access": "read"}]}
    assert [tuple(each.values()) for each in merged["user-task:feed"]["allow"]] == [
        ("feeds/", "readwrite"),
        ("app/", "read"),
    ]
    assert not Path("prod/users").exists()
    assert "Warning" not in cli("cluster", "remove-user", "prod", "task:feed").partition("Changes in")[2]
    assert "user-task:feed" not in roles()


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (WITH_CHECK + 'rules = "{config_dir}/ca.crt"', "its own ca.crt"),
        (WITH_CHECK + 'rules = "{config_dir}/more"', "is a folder"),
        (WITH_CHECK + 'rules = "{config_dir}/more/roles.toml"\ndsn = "{config_dir}/roles.toml"', "two different files"),
        (WITH_POLICY, "must not deny the user root"),
        ('client-cert-allowed-cn = "app"', "would refuse the cluster's own users"),
        ('[members.a]\nclient-urls = "http://a:1"', "[members]"),
        ('plugin-option = ["admission.limits.a=1"]', "[plugins.KIND.NAME]"),
        ('auto-compaction-mode = "revision"', "a number of revisions"),
        ("qouta = 1", 'unknown setting "qouta"'),
    ],
)
def test_file_that_cannot_work_in_a_cluster_is_refused(text, cause):
    write("product/ca.crt", "another CA")
    write("product/more/roles.toml", "roles = {}")
    write("product/roles.toml", '[roles.all]\nauthenticated = true\ndeny = [{ prefix = "secret/", access = "read" }]')
    assert cause in init(text, code=1)


def test_only_roots_profile_lists_the_tiebreaker():
    assert "these are m1, m2, m3" in init("", "--tiebreaker", "m4", code=1)
    init("", "--tiebreaker", "m3")
    cli("cluster", "add-user", "prod", "alice")
    assert [member(name).config.tiebreaker for name in ("m1", "m2", "m3")] == [False, False, True]
    of_root = read_profile("profile://prod/client").endpoints
    assert (len(of_root), read_profile("profile://prod/users/alice").endpoints) == (3, of_root[:2])

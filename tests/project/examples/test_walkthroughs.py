"""Each guide works from top to bottom, and its examples print what it shows. See walkthrough.py."""

import re
from contextlib import closing

import pytest

from tests.doc_examples import commands
from tests.lib.settings.sources import documented
from tests.project.examples.walkthrough import Reader, matches
from tests.servers import REPOSITORY, require_tool
from tests.system.drills.world import World, steps

#: These start everything that they need.
SELF_CONTAINED = [
    *("first-steps", "concepts", "tutorial", "client", "watches", "locks", "work-queues", "periodic-jobs", "recipes"),
    *("errors", "flask", "testing", "embedding", "auth", "encryption", "peer-transports", "tuning", "installing"),
    *("elections", "containers"),
    *("plugins/first-plugin", "plugins/admission", "plugins/tasks"),
]
#: These use the cluster that the README starts.
ON_PROD = [
    *("README.md", "docs/compose.md", "docs/clusters.md", "docs/backup.md", "docs/operating.md"),
    *("docs/troubleshooting.md", "docs/diagnostics.md", "docs/disaster-recovery.md"),
]
ON_MACHINES = ["docs/three-machines.md", "docs/metrics.md", "docs/upgrading.md", "docs/server-died.md"]
#: These need more than a shell, such as an identity provider, so another test runs their examples.
ELSEWHERE = {
    "access-control.md": "project/examples/test_access_control.py",
    "cli.md": "apps/cli/test_pages.py",
    "configuration.md": "apps/cli/test_pages.py",
    "design.md": "kernel/test_kernel_alone.py",
    "http.md": "plugins/frontend/etcd/gateway/test_docs.py",
    "job-patterns.md": "project/examples/test_pages.py",
    "move-from-etcd.md": "project/examples/test_move_from_etcd.py",
    "multi-tenancy.md": "plugins/auth/test_oidc_provider.py",
    "plugins/running.md": "project/examples/test_walkthroughs.py",
    "plugins/services.md": "project/examples/test_plugin_pages.py",
    "postgresql.md": "project/examples/test_walkthroughs.py",
    "state-file.md": "plugins/storage/test_reading.py",
    "undo.md": "apps/cli/test_undo.py",
}


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "work").mkdir()
    return tmp_path / "work"


@pytest.mark.long
@pytest.mark.parametrize("page", SELF_CONTAINED)
def test_guide_works_as_shown(page, folder):
    if page == "flask":
        for package in ("flask", "gunicorn", "celery"):
            pytest.importorskip(package, reason=f"needs {package} (the dev extra)")
    with Reader(folder) as reader:
        reader.follow(f"docs/{page}.md")


@pytest.mark.long
def test_tutorial_works_with_etcdctl_too(folder):
    require_tool("etcdctl")
    with Reader(folder, {r"\btrimaran (?!serve)": "etcdctl "}) as reader:
        reader.follow("docs/tutorial.md")


@pytest.mark.long
@pytest.mark.cluster
def test_postgresql_guide_works_as_shown(folder, postgres):
    with Reader(folder, DATABASE_URL=postgres.dsn()) as reader:
        reader.follow("docs/postgresql.md")


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.parametrize("page", ON_PROD)
def test_guide_works_on_a_cluster_from_init(page, folder):
    with Reader(folder) as reader:
        reader.run("trimaran cluster init prod")
        reader.start("trimaran cluster run prod", "...\nReady. ...\n")
        reader.run(". prod/client/env")
        reader.follow(page)


@pytest.fixture
def operator(tmp_path):
    """A reader who can reach the machines db1 to db4 with ssh."""
    places = {r"\bdb(\d|\$n)": r"127.0.0.1\1", "/mnt/trimaran-backup": str(tmp_path / "shared")}
    with closing(World(tmp_path)) as world, Reader(tmp_path / "work", places, **world.variables()) as reader:
        (tmp_path / "shared/prod").mkdir()  # as the installation does
        yield reader


@pytest.mark.long
@pytest.mark.cluster
def test_three_machines_are_set_up_monitored_upgraded_and_repaired(operator):
    require_tool("prometheus")
    for page in ON_MACHINES:
        for block in steps(page, "upgrade") if page == "docs/upgrading.md" else []:
            operator.run(block)
        operator.follow(page)
    operator.run("python check.py", "b'hello'")


@pytest.mark.long
@pytest.mark.cluster
def test_plugin_is_added_to_three_running_machines(operator):
    page = "docs/plugins/running.md"
    [loop] = steps(page, "add")
    (operator.folder / "sessions.py").write_text(documented("first-plugin.md"))
    operator.follow(ON_MACHINES[0])
    operator.run(loop)
    operator.follow(page)
    for machine in ("db1", "db2", "db3"):
        operator.run(f"trimaran put sessions/ada x --endpoints {machine}:2379", "Error: ... rejected by sessions: ...")


@pytest.mark.long
@pytest.mark.cluster
def test_doctor_leaves_no_warning_in_the_logs_of_a_healthy_cluster(folder):
    with Reader(folder) as reader:
        reader.run("trimaran cluster init prod")
        reader.start("trimaran cluster run prod", "...\nReady. ...\n")
        reader.run(". prod/client/env; eventually 'trimaran doctor'")
        reader.run("trimaran doctor")
    logs = [path.read_text() for path in folder.glob("prod/*/member.log")]
    assert [re.findall(".*(?:tls_failed|peer_refused).*", log) for log in logs] == [[]] * 3


@pytest.mark.long
@pytest.mark.cluster
def test_installing_the_members_again_keeps_the_data_of_a_cluster_made_from_a_store(operator):
    [script] = re.findall(r"```bash\n(.*?)```", (REPOSITORY / ON_MACHINES[0]).read_text(), re.DOTALL)
    (operator.folder / "install-member.sh").write_text(script)
    install = "for n in 1 2 3; do sh install-member.sh m$n db$n || break; done"
    operator.run(
        """python -c 'import trimaran; s = trimaran.open_store_blocking("data"); s.put("early", b"1"); s.close()'"""
    )
    operator.run("trimaran cluster init prod --hosts db1,db2,db3 --backup-url /mnt/trimaran-backup/prod --from ./data")
    operator.run(f"cp -rp prod saved; {install}; . prod/client/env; eventually 'trimaran put late 2'")
    operator.run("cp -rp saved/hosts/m1/data prod/hosts/m1/; ! sh install-member.sh m1 db1", "If m1 has ever run, ...")
    operator.run("rm -r prod/hosts/m1/data")
    operator.run(f"trimaran cluster add-user prod shop && {install}")
    operator.run("for n in 1 2 3; do ssh db$n systemctl stop trimaran; done")
    operator.run(f"{install}; eventually 'trimaran doctor'")
    operator.run("trimaran get '' --prefix", "early\n1\nlate\n2\n")


def test_every_page_that_shows_output_is_run():
    docs = REPOSITORY / "docs"
    written = [
        page for page in docs.rglob("*.md") if "<!-- Generated by" not in page.read_text()
    ]  # see test_docstrings.py
    showing = {page for page in written if re.search("```(console|pycon)", page.read_text())}
    followed = {REPOSITORY / page for page in ON_PROD + ON_MACHINES} | {docs / f"{page}.md" for page in SELF_CONTAINED}
    assert showing - followed == {docs / page for page in ELSEWHERE}
    assert [page for page, test in ELSEWHERE.items() if page not in (REPOSITORY / "tests" / test).read_text()] == []


@pytest.mark.parametrize(
    ("shown", "printed", "agrees"),
    [
        ("a\n...\nd\n", "a\nb\nc\nd\n", True),
        ("a ... c\n", "a b c", True),
        ("1 passed in 1.52s\n", "1 passed in 0.07s\n", True),
        ("a ... c\n", "a b\n c\n", False),
        ("a\n", "a\nb\n", False),
        ("", "a warning\n", False),
        ("revision 2\n", "revision 3\n", False),
    ],
)
def test_output_is_compared_except_where_it_varies(shown, printed, agrees):
    assert bool(matches(shown, printed)) == agrees


def test_block_is_split_into_commands_and_their_output():
    assert commands("$ a <<X\n> b\n> X\n$ c\nd\n\ne\n") == [("a <<X\nb\nX", ""), ("c", "d\n\ne\n")]

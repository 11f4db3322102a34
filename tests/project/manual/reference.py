"""`python -m tests.project.manual.reference`: writes docs/reference/ from the source code."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from enum import Enum

from tests import public
from tests.build import REPOSITORY
from tests.project.manual.commands import commands
from tests.project.manual.markdown import code, prose, table
from tests.project.manual.metrics import metrics
from tests.project.manual.python_api import defined_in, described, error_table, exported
from tests.project.manual.settings import plugin_options, settings
from tests.project.manual.source import documentation, find
from trimaran.member.base.config import MemberConfig

FOLDER = REPOSITORY / "docs" / "reference"
COMMAND = "python -m tests.project.manual.reference"

#: For each module of trimaran.hooks: its guides, and the modules or names of the other types that a plugin handles.
_INTERFACES = {
    "storage": (["storage"], ["trimaran.order.Entry", "trimaran.order.EntryKind", "trimaran.order.HardState",
                              "trimaran.mvcc.batch.WriteBatch", "trimaran.mvcc.revision.Revision"]),
    "wrapper": (["wrappers"], []),
    "order": (["order"], ["trimaran.order.interface", "trimaran.order.ready", "trimaran.order.errors",
                          "trimaran.raft.Config"]),
    "transport": (["transport"], []),
    "auth": (["auth"], []),
    "policy": (["authorizer", "admission", "observer"], ["trimaran.hooks.log", "trimaran.metrics.family",
                                                         "trimaran.metrics.histogram"]),
    "frontend": (["frontend"], ["trimaran.api.call"]),
    "services": (["services"], []),
    "activity": (["services"], []),
    "tasks": (["tasks"], []),
    "pages": (["pages"], []),
    "commands": (["commands"], ["trimaran_cli.api", *(f"trimaran_cli.api.{name}" for name in ("run", "Settings", "Failed"))]),
}  # fmt: skip

#: The pages for the public modules that have no place on another page: title, introduction and packages.
_LIBRARIES = {
    "support.md": (
        "Helpers for plugins",
        "Sockets, message framing, TLS files and durable writes.",
        ("trimaran_support", "trimaran.disk"),
    ),
    "api.md": ("The etcd API", "Its messages, errors and checks, and the table of RPCs.", ("trimaran.api",)),
    "kernel.md": (
        "Other public modules",
        "Plugin loading, and the types of the log, the state and the metrics.",
        ("trimaran",),
    ),
}


def pages() -> dict[str, str]:
    """The text of each page, by its path below docs/reference/."""
    found = {
        "settings.md": _page(
            "Settings",
            "Every setting of a member. `data-dir` is the flag `--data-dir`, the variable `TRIMARAN_DATA_DIR`, the key\n"
            "`data-dir` in a file, and the keyword `data_dir` in Python. See [Configuration](../configuration.md) for precedence,\n"
            "and [Plugin options](plugin-options.md) for the options of each plugin. Durations are written as `90s` or `1h30m`.",
            settings(),
        ),
        "plugin-options.md": _page(
            "Plugin options",
            "The options of the built-in plugins. Those of `auth.jwt`, for example, go in the table `[plugins.auth.jwt]` of the\n"
            "[configuration file](../configuration.md#plugin-options). The `etcd` frontend is configured by\n"
            "[settings](settings.md), and by the options in [Limits](../limits.md).",
            plugin_options(),
        ),
        "commands.md": _page(
            "Commands",
            "Every `trimaran` command and its flags. [The command line](../cli.md) has examples and exit codes.",
            commands(),
        ),
        "metrics.md": _page(
            "Metrics",
            "Every metric at `/metrics`, except the standard `process_*` and `python_*` metrics of the Prometheus client library.\n"
            "See [Metrics and tracing](../metrics.md) for scraping and alerts.",
            metrics(),
        ),
        "imports.md": _page(
            "Public imports",
            "Import these modules and names, as the built-in plugins do. They [keep working](../upgrading.md#imports) in later\n"
            "releases. `a.b.*` stands for a package with all its modules. A module's public names are those that it defines or\n"
            "re-exports, and that do not begin with an underscore.",
            _imports(),
        ),
        "client.md": _page("`trimaran.client`", _CLIENT, _client()),
        "recipes.md": _page(
            "`trimaran.recipes`",
            "Locks, elections, queues, caches and other recipes. [Recipes](../recipes.md) has examples and guarantees.",
            _recipes(),
        ),
        "errors.md": _page(
            "`trimaran.errors`",
            "The errors that a client or an embedded node raises. See [the client guide](../client.md#errors) for handling them.",
            _errors(),
        ),
        "node.md": _page("`trimaran.node`", prose(documentation(find("trimaran.node"))), _node()),
        "tools.md": _page("`trimaran_tools`", prose(documentation(find("trimaran_tools"))), _tools()),
        "testing.md": _page(
            "`trimaran_testing`",
            "Contract suites for [plugins](../plugins/index.md), and fixtures for [applications](../embedding.md#in-your-tests).\n"
            "To use a suite, subclass it in a test module and implement its abstract methods.",
            _testing(),
        ),
    }
    found |= {f"hooks/{name}.md": _interface(name) for name in _INTERFACES}
    for name, (title, introduction, packages) in _LIBRARIES.items():
        paths = [path for path in _without_heading(found.values()) if path.startswith(packages)]
        found[name] = _page(title, introduction, (block for path in paths for block in _library(path)))
    return found


def _without_heading(texts: Iterable[str]) -> list[str]:
    headings = {name for text in texts for name in re.findall(r"(?m)^##? `(.*)`$", text)}
    return [path for path in public.modules_and_single_names() if path not in headings]


def _library(path: str) -> Iterator[str]:
    """Like `_module`, with the module's docstring and a list of its other public names."""
    if interface := public.INTERFACES.get(path):
        yield from (f"## `{path}`", f"Implements {code(interface)}.")
        return
    is_generated = path == "trimaran.api.messages"  # etcd documents its messages, so they are only listed
    heading, *blocks = [f"## `{path}`"] if is_generated else _module(path)
    yield heading
    if find(path).is_module:
        yield prose(documentation(find(path)))
        names = {name.removeprefix(f"{path}.") for name in public.expand(path)} - {path}
        if others := sorted(names - {each.name for each in defined_in(path) if not is_generated}):
            yield f"{'Also exports' if blocks else 'Exports'} {_codes(others)}."
    yield from blocks


_CLIENT = (
    "The API of [the client](../client.md) and of [embedded nodes](../embedding.md). The functions that open one, and `Put`,\n"
    "`Get`, `Delete`, `Txn` and `Key`, are also available directly in `trimaran`."
)


def _imports() -> Iterator[str]:
    yield table(["for", "import from"], [[audience, _codes(entries)] for audience, entries in public.PUBLIC.items()])
    for name, interface in public.INTERFACES.items():
        yield f"Of {code(name)}, only the constructor and the members of {code(interface)} are public."
    yield f"Internal, although in one of these packages: {_codes(public.INTERNAL)}."
    yield f"Documented by earlier releases, and kept for the programs that use them: {_codes(public.FORMER)}."


def _codes(entries: list[str]) -> str:
    return ", ".join(map(code, entries))


def _entries_below(package: str) -> Iterator[str]:
    return (block for entry in public.ENTRIES if entry.startswith(f"{package}.") for block in _module(entry))


def _client() -> Iterator[str]:
    """Functions first, and the blocking variants last. `NodeSettings` is the page of settings."""
    names = [each for each in exported("trimaran_client") if each.name != "NodeSettings"]
    names += [each for each in exported("trimaran_client.blocking") if each not in names]
    yield from described(
        sorted(names, key=lambda each: (not each.is_function, "Blocking" in each.name, each.name != "Client"))
    )
    yield "## `NodeSettings`"
    yield "A `TypedDict` of the keywords of `open_node`: every [setting](settings.md), `config_file` and `plugin_options`."


def _recipes() -> Iterator[str]:
    names = [
        each for each in exported("trimaran_client.recipes") if each.name != "Claim"
    ]  # only the recipes make claims
    return described(sorted(names, key=lambda each: "blocking" in each.name.lower()))


def _errors() -> Iterator[str]:
    names = exported("trimaran_client", "errors.pyi")
    general = [each for each in names if each.name in ("ApiError", "StatusCode", "StatusError")]
    yield from described(general)
    yield "## Subclasses of `ApiError`"
    yield error_table([each for each in names if each not in general])


def _node() -> Iterator[str]:
    """Functions first. NodeConfig takes some defaults from a private MemberConfig, so their values are filled in."""
    names = sorted(exported("trimaran", "node.pyi"), key=lambda each: (not each.is_function, not each.is_class))
    for block in described(names):
        yield re.sub(r"_MEMBER\.(\w+)", lambda found: _member_default(found[1]), block)


def _member_default(name: str) -> str:
    value = getattr(MemberConfig(), name)
    return str(value) if isinstance(value, Enum) else repr(value)


def _tools() -> Iterator[str]:
    yield from described(exported("trimaran_tools"))
    yield from _entries_below("trimaran_encrypted")


def _testing() -> Iterator[str]:
    yield from described(exported("trimaran_testing"))
    yield from _entries_below("trimaran_testing")


def _interface(name: str) -> str:
    guides, others = _INTERFACES[name]
    module = f"trimaran.hooks.{name}"
    links = ", ".join(f"[{guide}](../../plugins/{guide}.md)" for guide in guides)
    introduction = f"{prose(documentation(find(module)))}\n\nGuide{'s' * (len(guides) > 1)}: {links}."
    own = defined_in(module) + (defined_in("trimaran.api.policy") if name == "policy" else [])  # which it re-exports
    if name == "policy":
        own += [find(f"{module}.{function}") for function in ("checked_opinion", "checked_admission")]
    body = [*described(own), *(block for other in others for block in _module(other))]
    return _page(f"`{module}`", introduction, body)


def _module(path: str) -> Iterator[str]:
    """A whole module, or one of its names, under a heading that says where to import it from."""
    definition = find(path)
    yield f"## `{path}`"
    if definition.is_module:
        yield from described(defined_in(path), 3)
    else:
        yield from list(described([definition]))[1:]


def _page(title: str, introduction: str, blocks: Iterable[str]) -> str:
    parts = [f"# {title}", f"<!-- Generated by `{COMMAND}`. Edit the source, not this file. -->", introduction, *blocks]
    return "\n\n".join(part for part in parts if part) + "\n"


def main() -> None:
    generated = pages()
    for path in FOLDER.rglob("*.md"):
        path.unlink()
    for name, text in generated.items():
        (FOLDER / name).parent.mkdir(parents=True, exist_ok=True)
        (FOLDER / name).write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()

"""Reference pages for Python modules: signatures and docstrings."""

from __future__ import annotations

import ast
import re
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path

import griffe

from tests.project.manual.markdown import code, escaped, fenced, prose, table
from tests.project.manual.source import documentation, find
from trimaran import errors

_COLUMNS = 100
#: Special methods that a caller uses.
_PROTOCOLS = {"__enter__", "__aenter__", "__await__", "__iter__", "__aiter__", "__len__", "__getitem__", "__call__"}
_SHOWN_DECORATORS = {"abstractmethod", "asynccontextmanager", "classmethod", "contextmanager", "staticmethod"}

#: Public in the source because other modules of the client use them, but not meant for applications.
_PLUMBING = {"for_child", "CallOptions.changed", "Leader.of"}
_PLUMBING |= {"staged", "lives", "generation", "call_timeout_s", "call_options", "lease_hold"}
_PLUMBING |= {"find_outage"}
#: Only the client makes objects of these classes, so their constructors are not shown.
_MADE_BY_THE_CLIENT = {"Client", "RemoteClient", "EmbeddedNode", "AsyncioNode", "Auth", "Cluster", "Maintenance"}
_MADE_BY_THE_CLIENT |= {
    "Watch",
    "TypedWatch",
    "History",
    "Revert",
    "Responses",
    "Snapshot",
    "HeldLease",
    "Live",
    "Scan",
}
_MADE_BY_THE_CLIENT |= {"Job", "Run", "Consumer", "Leadership", "Transaction", "Resolver", "LeasingClient"}
#: Classes that are described on one page and subclassed on others.
_DESCRIBED_BASES = {"Client", "BlockingClient", "ApiError"}

#: The functions that make a blocking method from an async one, each with the form of its return type.
_ADAPTERS = {
    "blocking": "",
    "acquiring": "",
    "releasing": "",
    "on_thread": "",
    "deriving": "{}",
    "entering": "AbstractContextManager[{}]",
}

Definitions = list[griffe.Object]


def exported(package: str, stub: str = "__init__.pyi") -> Definitions:
    """The names that a lazily imported package lists in its stub."""
    tree = ast.parse(Path(str(find(package).filepath)).with_name(stub).read_text(encoding="utf-8"))
    imports = [node for node in tree.body if isinstance(node, ast.ImportFrom)]
    found = []
    for node in imports:
        names = [name.name for name in node.names]
        found += exported(node.module) if names == ["*"] else [find(f"{node.module}.{name}") for name in names]
    return [each for each in found if not each.is_module]


def defined_in(module: str) -> Definitions:
    """The public names that a module defines itself, without undocumented constants."""
    own = [each for each in find(module).members.values() if not each.is_alias and not each.name.startswith("_")]
    own = [each for each in own if not each.is_module]
    return [each for each in own if not each.is_attribute or documentation(each) or not each.name.isupper()]


def described(definitions: Iterable[griffe.Object], level: int = 2) -> Iterator[str]:
    """A blocking class has no entry of its own if its async form is listed too: it is described there."""
    listed = list(definitions)
    by_name = {each.name: each for each in listed}
    blocking = {_async_name(each): each for each in listed if each.is_class and each.name.startswith("Blocking")}
    for definition in map(_resolved, listed):
        if definition.name.startswith("Blocking") and _async_name(definition) in by_name:
            continue
        yield f"{'#' * level} {code(definition.name)}"
        if isinstance(definition, griffe.Class):
            yield from _class(definition, {each.path for each in listed}, level, blocking.get(definition.name))
        else:
            yield fenced(_declaration(definition), "python")
            yield prose(documentation(definition))


def _async_name(blocking: griffe.Object) -> str:
    return "EmbeddedNode" if blocking.name == "BlockingNode" else blocking.name.replace("Blocking", "")


def _members(definition: griffe.Class, listed: set[str]) -> dict[str, griffe.Object]:
    """Includes the members of base classes that have no entry of their own on the page."""
    members: dict[str, griffe.Object] = {}
    for base in [definition, *definition.mro()]:
        if base is not definition and (base.path in listed or base.name in _DESCRIBED_BASES):
            break
        for name, member in base.members.items():
            if not member.is_alias and _is_public(member):
                members.setdefault(name, _resolved(member))
    return members


def _class(definition: griffe.Class, listed: set[str], level: int, blocking: griffe.Class | None) -> Iterator[str]:
    members = _members(definition, listed)
    fields = [each for each in members.values() if each.is_attribute and "property" not in each.labels]
    constructor = members.pop("__init__", None)
    body = [line for each in fields for line in _field(each)]
    is_client = definition.path.startswith(("trimaran_client", "trimaran_host"))
    if constructor is not None and constructor.lineno:  # griffe adds one without a line to each dataclass
        is_internal = "portal" in constructor.parameters or (is_client and definition.name in _MADE_BY_THE_CLIENT)
        body += [] if is_internal else _declaration(constructor).splitlines()
    bases = ", ".join(str(base) for base in definition.bases if _is_shown_base(base, is_client, listed))
    head = f"class {definition.name}({bases})" if bases else f"class {definition.name}"
    decorator = "@dataclass\n" if "dataclass" in definition.labels else ""
    yield fenced("\n    ".join([decorator + head + ":" * bool(body), *body]), "python")
    yield prose(documentation(definition))
    if blocking is not None:
        yield f"`{blocking.name}` is the blocking form, with the same methods and without `await`."
        if ">>> " in documentation(blocking):
            yield prose(documentation(blocking).partition("\n\n")[2])
    for member in members.values():
        yield from _method(definition, member, level)
    for name, member in _members(blocking, listed).items() if blocking else ():
        if name not in definition.all_members and not name.startswith("_"):
            yield from _method(blocking, member, level)


def _is_shown_base(base: griffe.Expr | str, is_client: bool, listed: set[str]) -> bool:
    """Of the client's own base classes, only errors and those with an entry mean anything to a reader."""
    if str(base).startswith("_"):
        return False
    path = getattr(base, "canonical_path", "")
    if not (is_client and path.startswith("trimaran_client")):
        return True
    found = find(path)
    is_error = any(each.name == "ApiError" for each in found.mro()) or "Error" in str(found.bases)
    return found.path in listed or found.name in _DESCRIBED_BASES or is_error


def _method(owner: griffe.Class, member: griffe.Object, level: int) -> Iterator[str]:
    if member.is_function or "property" in member.labels:
        yield f"{'#' * (level + 1)} `{owner.name}.{member.name}`"
        yield fenced(_declaration(member), "python")
        yield prose(documentation(member))


def _resolved(definition: griffe.Object) -> griffe.Object:
    """For `put = blocking(Client.put)` and the like, the function or property that it makes."""
    call = definition.value if isinstance(definition, griffe.Attribute) else None
    if forwarded := re.fullmatch(r"Forwarded\[(.*)\]\(.*\)", str(call)):
        attribute = griffe.Attribute(definition.name, annotation=forwarded[1], parent=definition.parent)
        attribute.labels.add("property")
        return attribute
    if not isinstance(call, griffe.ExprCall) or str(call.function) not in (*_ADAPTERS, "_connecting"):
        return definition
    original, *adapter = call.arguments
    function = find(original.canonical_path)
    if function.is_class:
        text = f"`{function.name}` for threads: the client is open until its `with` block exits, or until `close()`."
        function, returns = function["__init__"], "BlockingRemoteClient"
    else:
        text, returns = documentation(function), _ADAPTERS[str(call.function)].format(*adapter)
    return griffe.Function(
        definition.name,
        parameters=function.parameters,
        returns=returns or function.returns,
        docstring=griffe.Docstring(text),
        parent=definition.parent,
        lineno=definition.lineno,
    )


def _is_public(member: griffe.Object) -> bool:
    if (
        member.path.startswith(("trimaran_client", "trimaran_host"))
        and {member.name, f"{member.parent.name}.{member.name}"} & _PLUMBING
    ):
        return False
    if member.name in _PROTOCOLS and str(getattr(member, "returns", "")) == "NoReturn":  # it only gives advice
        return False
    return member.name in {"__init__", *_PROTOCOLS} or not member.name.startswith(("_", "test_", "pytest_"))


def _field(attribute: griffe.Attribute) -> Iterator[str]:
    if text := documentation(attribute):
        yield from (f"# {line}" for line in textwrap.wrap(text, _COLUMNS - 6))
    if attribute.lines[0].strip().startswith("self."):  # its value is the constructor's business
        yield f"{attribute.name}: {attribute.annotation}" if attribute.annotation else attribute.name
    else:
        yield _declaration(attribute)


def _declaration(definition: griffe.Object) -> str:
    if isinstance(definition, griffe.Function):
        return "\n".join(map(_signature, definition.overloads or [definition]))
    assert isinstance(definition, griffe.Attribute)
    annotation = f": {definition.annotation}" if definition.annotation else ""
    return f"{definition.name}{annotation}" + (f" = {_value(definition.value)}" if definition.value is not None else "")


def _value(expression: griffe.Expr | str) -> str:
    """The value of a named constant, because its name means nothing outside its module."""
    if isinstance(expression, griffe.ExprName) and expression.name.isupper():
        constant = find(expression.canonical_path)
        return _value(constant.value) if constant.is_attribute else expression.name
    return str(expression)


def _signature(function: griffe.Function) -> str:
    decorators = [f"@{each.value}\n" for each in function.decorators if str(each.value) in _SHOWN_DECORATORS]
    start = f"{'async ' * ('async' in function.labels)}def {function.name}("
    end = f") -> {function.returns}" if function.returns and function.name != "__init__" else ")"
    parameters = list(_parameters(function))
    line = start + ", ".join(parameters) + end
    if len(line) > _COLUMNS:
        line = "\n".join([start, *(f"    {each}," for each in parameters), end])
    return "".join(decorators) + line


def _parameters(function: griffe.Function) -> Iterator[str]:
    kinds = griffe.ParameterKind
    starred = False
    for each in function.parameters:
        if each.name in ("self", "cls"):
            continue
        if each.kind is kinds.keyword_only and not starred:
            yield "*"
        starred = starred or each.kind in (kinds.keyword_only, kinds.var_positional)
        if options := re.fullmatch(r"Unpack\[(\w+Options)\]", str(each.annotation)):
            fields = find(function.resolve(options[1])).members.values()
            yield from ("*", *(f"{field.name}: {field.annotation} = ..." for field in fields))
            continue
        stars = {kinds.var_positional: "*", kinds.var_keyword: "**"}.get(each.kind, "")
        default = f" = {_value(each.default)}" if each.default is not None and not stars else ""
        yield f"{stars}{each.name}" + (f": {each.annotation}" if each.annotation else "") + default


def error_table(definitions: Definitions) -> str:
    rows = []
    for definition in definitions:
        error = getattr(errors, definition.name)
        status = [code(error.code.name), code(error.text), "yes" if error.retry_safe else "no"]
        rows.append([code(definition.name), *status, escaped(documentation(definition))])
    return table(["class", "gRPC code", "message", "safe to retry", "notes"], rows)

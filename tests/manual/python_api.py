"""The reference of the Python API. It is read from the source, whose text is the same in every Python."""

from __future__ import annotations

import ast
import inspect
import re
import sys
from functools import cache
from itertools import pairwise

import etcray
import etcray.client
import etcray.testing
from etcray.maps.running.workers import Workers
from tests.manual.markdown import anchor, code, line, table

INTERNAL = {
    "check_process", "do_not_tell", "is_inherited", "loss", "place", "request", "set_lost", "tell_when_lost",
}  # fmt: skip
"""Members that the client's own modules use, although their names are public."""
FIRST = ("Cluster", "Client")


def _exported():
    modules = (etcray, etcray.client, etcray.testing)
    found = {name: getattr(module, name) for module in modules for name in module.__all__}
    found["Workers"] = Workers  # only `Cluster.start_workers` makes them
    return dict(sorted(found.items(), key=lambda item: (item[0] not in FIRST, item[0])))


@cache
def _module(name):
    return ast.parse(inspect.getsource(sys.modules[name]))


def _definition(thing):
    body = _module(thing.__module__).body
    return next(node for node in body if getattr(node, "name", "") == thing.__name__)


def _lineage(kind):
    """The class and its bases within etcray. A TypedDict's bases are not in its MRO."""
    module, node = sys.modules[kind.__module__], _definition(kind)
    bases = [getattr(module, ast.unparse(base), None) for base in node.bases]
    own = [base for base in bases if getattr(base, "__module__", "").startswith("etcray")]
    return [kind, *(ancestor for base in own for ancestor in _lineage(base))]


def _doc(node):
    """Paragraphs; the indented ones are code."""
    paragraphs = (ast.get_docstring(node) or "").split("\n\n")
    return [text if text[:4] == "    " else line(text) for text in paragraphs if text]


def _signature(node, name):
    arguments = re.sub(r"^(self|cls)(, )?", "", ast.unparse(node.args))
    result = f" -> {ast.unparse(node.returns)}" if node.returns and node.name != "__init__" else ""
    return f"```text\n{name}({arguments}){result}\n```"


def _members(kind):
    """Definitions by name, and the descriptions of the attributes among them."""
    members, notes = {}, {}
    for ancestor in _lineage(kind):
        for node, after in pairwise([*_definition(ancestor).body, None]):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                if "overload" not in map(ast.unparse, node.decorator_list):
                    members.setdefault(node.name, node)
            elif isinstance(node, ast.AnnAssign) and "ClassVar" not in ast.unparse(node.annotation):
                members.setdefault(node.target.id, node)
                notes.setdefault(node.target.id, after.value.value if isinstance(after, ast.Expr) else "")
    return members, notes


def _section(name, kind):
    if not inspect.isclass(kind):
        return [f"## {name}", _signature(_definition(kind), name), *_doc(_definition(kind))]
    members, notes = _members(kind)
    parts, attributes, methods = [f"## {name}", *_doc(_definition(kind))], [], []
    if "__init__" in members and (name in ("Client", "LocalServer") or ".requests" in kind.__module__):
        parts += [_signature(members["__init__"], name), *_doc(members["__init__"])]
    for member, node in members.items():
        if member.startswith("_") or member in INTERNAL:
            continue
        if isinstance(node, ast.AnnAssign):
            attributes.append((code(member), code(ast.unparse(node.annotation)), line(notes[member])))
        elif any("property" in ast.unparse(decorator) for decorator in node.decorator_list):
            attributes.append((code(member), code(ast.unparse(node.returns)), " ".join(_doc(node))))
        else:
            methods += [f"### {name}.{member}", _signature(node, member), *_doc(node)]
    if attributes:
        parts.append(table(("Attribute", "Type", "Description"), attributes))
    return parts + methods


def _keyword_options(classes):
    """The TypedDicts that signatures unpack into keyword arguments."""
    found = {}
    for ancestor in (one for kind in classes if inspect.isclass(kind) for one in _lineage(kind)):
        for name in re.findall(r"Unpack\[(\w+)\]", ast.unparse(_definition(ancestor))):
            if name != "LaunchKeywords":  # the options of `etcray up` have their own page
                found[name] = getattr(sys.modules[ancestor.__module__], name)
    return found


def python_page():
    exported = _exported()
    errors = {
        name: kind for name, kind in exported.items() if inspect.isclass(kind) and issubclass(kind, Exception)
    }
    twins = [name for name in exported if name.startswith("Async") and name[5:] in exported]
    classes = {name: kind for name, kind in exported.items() if name not in (*errors, *twins)}
    classes |= _keyword_options(classes.values())
    error_rows = [
        (code(name), code(*(base.__name__ for base in kind.__bases__)), " ".join(_doc(_definition(kind))))
        for name, kind in errors.items()
    ]
    return [
        "# Python API",
        (
            f"Import {code(*sorted(etcray.__all__))} from `etcray`, `LocalServer` from `etcray.testing`, "
            "and the rest from `etcray.client`. "
            "See [Python client](../python-client.md) and [Ray programs](../ray-programs.md) for examples."
        ),
        ", ".join(f"[{name}](#{anchor(name)})" for name in (*classes, "Exceptions")) + ".",
        (
            f"The asyncio classes {code(*twins)} have the same methods as the classes without `Async`, as "
            "coroutines, and are used with `async with` and `async for`."
        ),
        *(part for name, kind in classes.items() for part in _section(name, kind)),
        "## Exceptions",
        table(("Exception", "Base", "Meaning"), error_rows),
    ]

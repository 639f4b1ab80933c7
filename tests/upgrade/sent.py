"""The names by which one process of a release can ask another for a class or a function, a line for each.

Ray pickles them as a module and a name, and a worker that starts after an installation looks them up in the
new files. They are read from the release's sources, which finds more names than are really sent:

- In a module that uses Ray, every function and class of etcray that is used as a value, or by a lambda in a
  remote call, and every class whose instances can be called.
- Every actor class, and the classes that its methods take and return.
- Every class that says how it is pickled, with its subclasses and what its pickle calls.
- The classes that a queue's consumer sends to its standby process, which also starts from the new files.
- Every class in the signature or the fields of one of those.

`test_rolling_upgrade` checks that the record has every name that the processes of a real cluster unpickle.
"""

import ast
import io
import re
import subprocess
import tarfile
from pathlib import Path

USES_RAY = re.compile(
    r"\.remote\(|\brun_on\(|\bactor_on\(|\bcreate_actor\(|\brun_reporting\(|\bPool\(|\bMethod(\[.*\])?\("
)
SENT_WHOLE = re.compile(r"etcray\.maps\.(workers\.)?(actor|task|arguments|causes)$|.*\.draining$")
"""The classes of these modules are the messages between a job's driver and its workers."""
SENT_TO_STANDBY = (("etcray.client.core.tls", "TlsOptions"), ("etcray.client.core.identity", "Identity"))
LOCAL_CALLS = ("isinstance", "suppress", "map", "undo.callback")
DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


class Module:
    def __init__(self, name, text):
        self.name, self.text, self.tree = name, text, ast.parse(text)
        self.defined = {node.name: node for node in self.tree.body if isinstance(node, DEFINITIONS)}
        self.assigned = {
            ast.unparse(node.targets[0]): node.value
            for node in self.tree.body
            if isinstance(node, ast.Assign) and isinstance(node.value, ast.BinOp)
        }
        """Unions of types."""
        self._full_names = {one: f"{name}.{one}" for one in (*self.defined, *self.assigned)}
        for node in ast.walk(self.tree):
            if isinstance(node, ast.ImportFrom):
                self._full_names |= {
                    one.asname or one.name: f"{node.module}.{one.name}" for one in node.names
                }

    def named_by(self, nodes):
        """Yields a module and a name for each of the expressions that may refer to a global."""
        for node in nodes:
            if isinstance(node, ast.Name | ast.Attribute):
                first, dot, rest = ast.unparse(node).partition(".")
                if first in self._full_names:
                    yield f"{self._full_names[first]}{dot}{rest}".rpartition(".")[::2]


def modules_of(commit):
    command = ["git", "archive", commit, "actors/etcray", "storage/etcray_storage"]
    archive = subprocess.check_output(command, cwd=Path(__file__).parents[2])
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        for file in tar:
            if file.name.endswith(".py"):
                name = ".".join(Path(file.name).with_suffix("").parts[1:]).removesuffix(".__init__")
                yield Module(name, tar.extractfile(file).read().decode())


def values_in(tree):
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and ast.unparse(node.func) not in LOCAL_CALLS:
            for argument in (*node.args, *(keyword.value for keyword in node.keywords)):
                is_sent = USES_RAY.search(f"{ast.unparse(node.func)}(")
                yield from ast.walk(argument) if is_sent and isinstance(argument, ast.Lambda) else [argument]
        elif isinstance(node, ast.Assign | ast.AnnAssign | ast.Return):
            yield from node.value.elts if isinstance(node.value, ast.Tuple) else [node.value]


def annotations_of(definition):
    if isinstance(definition, ast.ClassDef):
        for node in definition.body:
            if isinstance(node, ast.AnnAssign):
                yield from ast.walk(node.annotation)
            elif isinstance(node, ast.FunctionDef) and node.name == "__call__":
                yield from annotations_of(node)
    else:
        yield from ast.walk(definition.args)
        yield from ast.walk(definition.returns) if definition.returns else ()


def pickling_methods(definition):
    """Without those that only refuse."""
    methods = [one for one in definition.body if getattr(one, "name", "") in ("__reduce__", "__getstate__")]
    return [one for one in methods if any(isinstance(node, ast.Return) for node in ast.walk(one))]


def sent_directly(module, modules):
    uses_ray = USES_RAY.search(module.text)
    if uses_ray:
        yield from module.named_by(values_in(module.tree))
    for name, definition in module.defined.items():
        if not isinstance(definition, ast.ClassDef):
            continue
        named = module.named_by(node for base in definition.bases for node in ast.walk(base))
        bases = [modules[home].defined.get(base) for home, base in named if home in modules]
        if any(map(pickling_methods, filter(None, [definition, *bases]))):
            yield module.name, name
        for method in pickling_methods(definition):
            yield from module.named_by(values_in(method))
        if uses_ray and any(getattr(one, "name", "") == "__call__" for one in definition.body):
            yield module.name, name
        if module.name.endswith(".actor") and not name.startswith("_"):
            yield module.name, name
            for method in definition.body:
                if isinstance(method, ast.FunctionDef | ast.AsyncFunctionDef) and not method.name.startswith(
                    "_"
                ):
                    yield from module.named_by(annotations_of(method))
        if SENT_WHOLE.match(module.name) and not name.startswith("_"):
            yield module.name, name
            for method in definition.body:
                if getattr(method, "name", "") == "__init__":
                    yield from module.named_by(annotations_of(method))


def sent(commit):
    modules = {module.name: module for module in modules_of(commit)}
    waiting = [one for module in modules.values() for one in sent_directly(module, modules)]
    waiting += SENT_TO_STANDBY
    found = set()
    while waiting:
        home, name = waiting.pop()
        if home not in modules or (home, name) in found:
            continue
        if definition := modules[home].defined.get(name):
            found.add((home, name))
            waiting += modules[home].named_by(annotations_of(definition))
        elif alias := modules[home].assigned.get(name):
            waiting += modules[home].named_by(ast.walk(alias))
        else:  # it is imported there
            waiting += [one for one in modules[home].named_by([ast.Name(name)]) if one != (home, name)]
    return sorted(f"{home}:{name}" for home, name in found)

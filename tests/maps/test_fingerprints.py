"""A job's fingerprint changes with what its function does, and with nothing else."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys

import numpy
import pytest
import ray

from etcray import client
from etcray.maps.identity import fingerprints as hashing
from etcray.maps.identity.code import of_code

pytestmark = pytest.mark.slow

SCRIPT = """
import enum, functools, logging, re, sys, threading
from dataclasses import dataclass, field
from random import uniform
from numpy.random import rand
import contextlib, numpy, helpers, ray, space.inner
from etcray import Client
from etcray.maps.identity.code import of_code

LIMIT, WORDS, PATTERN = 10, {"a", "b", "c", "d"}, re.compile("x+")
WEIGHTS, lock, log = numpy.arange(3), threading.Lock(), logging.getLogger("job")
queue = Client("127.0.0.1:" + sys.argv[1]).queue("out")

class Mode(enum.Enum):
    FAST = 1

@dataclass(frozen=True)
class Model:
    rate: float = 0.5
    tags: list = field(default_factory=list)
    _BIAS = 20
    def apply(self, x): return x * self.rate
    @functools.cache
    def cached(self): return 30
    @functools.cached_property
    def once(self): return 40
    @contextlib.contextmanager
    def managed(self): yield 50
    partly = functools.partialmethod(apply, 60)

@ray.remote
def remote(): return 70

@ray.remote
class Actor:
    def get(self): return 80

@functools.singledispatch
def generic(x): return 90

bound = functools.partial(helpers.scale, 100)

@functools.cache
def depth(n): return 0 if n < 1 else 1 + depth(n - 1)

def make(offset):
    def work(x, scale=2):
        log.info("%s", [queue, lock, Mode.FAST, PATTERN, x in {"p", "q", "r"}])
        print(uniform, rand, remote, Actor, generic, bound, space.inner.deep())
        return [Model().apply(x) + offset + LIMIT + depth(x) + helpers.shift(w) for w in WORDS], WEIGHTS
    return work

code = of_code(functools.partial(make(7), scale=3))
print(code.digest)
"""
HELPERS = (
    "def shift(w): return len(w)\ndef unused(): return 1\ndef scale(n): return 110\ndef deep(): return 120"
)

EDITS = [
    ("LIMIT, WORDS, PATTERN = 10", "LIMIT, WORDS, PATTERN = 11"),
    ('"d"}', '"e"}'),
    ("x+", "y+"),
    ("arange(3)", "arange(4)"),
    ('queue("out")', 'queue("other")'),
    ("FAST = 1", "FAST = 2"),
    ("= 0.5", "= 0.6"),
    ("x * self.rate", "x / self.rate"),
    ("1 + depth(n", "2 + depth(n"),
    ("scale=2", "scale=4"),
    ("scale=3", "scale=5"),
    ("make(7)", "make(8)"),
    ("+ offset", "- offset"),
    ("len(w)", "ord(w)"),
    *((f" {number}", f" {number + 1}") for number in range(20, 130, 10)),
]

RUNNER = """
import json, sys, types
for script, helpers in json.load(sys.stdin):
    space = sys.modules["space"] = types.ModuleType("space")
    space.__path__ = ["/space"]  # a folder without __init__.py
    for name, text in (("helpers", helpers), ("space.inner", helpers), ("job", script)):
        module = sys.modules[name] = types.ModuleType(name)
        module.__file__ = f"/{sys.argv[1]}/{name}.py"
        exec(compile(text, module.__file__, "exec"), vars(module))
        space.inner = sys.modules.get("space.inner")
"""


def fingerprints(programs, seed):
    done = subprocess.run(
        [sys.executable, "-c", RUNNER, str(seed)],
        input=json.dumps(programs),
        env={**os.environ, "PYTHONHASHSEED": str(seed)},
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    return done.stdout.split()


def test_a_function_has_one_fingerprint_in_all_processes_until_it_is_edited():
    edited = [(SCRIPT.replace(*edit), HELPERS.replace(*edit)) for edit in EDITS]
    original, *others = fingerprints([(SCRIPT, HELPERS), *edited], seed=1)
    assert [edit for edit, other in zip(EDITS, others, strict=True) if other == original] == []
    moved = ("# a comment\n\n" + SCRIPT, HELPERS.replace("unused(): return 1", "unused(): return 2"))
    assert fingerprints([moved], seed=2) == [original]


DECLARED = """
import dataclasses, enum, pickle, typing, pydantic
from typing import Annotated, Literal
from etcray.maps.identity.code import of_code

Label = Literal["good", "WORD"]
Name = typing.NewType("Name", Literal["WORD"])
HINT = "WORD"

class Inner(pydantic.BaseModel):
    "WORD"
    more: list["Inner"] = pydantic.Field([], description="WORD")

{head}
    "List the WORD."
{body}

def ask(text: Annotated[str, "WORD"]) -> Inner:
    return Answer

def shown():
    code = of_code(ask)
    return code.digest

before = shown()
typing.get_type_hints(Answer), Inner.model_json_schema(), pickle.dumps(Inner())
assert shown() == before, "using the classes has changed their fingerprint"
print(before)
"""
FIELDS = """
    label: Label
    name: Name | None
    parts: dict[str, list[Literal["WORD"]]]
    text: Annotated[str, HINT, "WORD"]
"""
METHODS = """
    __prompt__ = ("WORD", {"a", "b", "c"})
    def tool(self, city: Literal["WORD"]): "WORD"
    size = property(len, doc="WORD")
"""
CLASSES = {
    "class Answer:": FIELDS + METHODS,
    "@dataclasses.dataclass(kw_only=len('WORD') > 4)\nclass Answer:": FIELDS + METHODS,
    "class Answer(typing.TypedDict, total=len('WORD') > 4):": FIELDS,
    "class Answer(typing.NamedTuple):": FIELDS,
    "class Answer(pydantic.BaseModel, title='WORD'):": f"""{FIELDS}{METHODS}
    _private: str = "WORD"
    @pydantic.field_validator("WORD", check_fields=False)
    def check(cls, value): return value
""",
    "class Answer(enum.Enum):": f"""{FIELDS}{METHODS}
    def __new__(cls, value, description):
        member = object.__new__(cls)
        member._value_, member.description = value, description
        return member
    WORD = 1, "WORD"
""",
}


def test_every_edit_to_what_code_can_read_of_a_class_changes_the_fingerprint():
    """Each WORD in each kind of class is edited by itself, with evaluated and with quoted annotations."""
    originals = [
        future + DECLARED.format(head=head, body=body)
        for head, body in CLASSES.items()
        for future in ("", "from __future__ import annotations")
    ]
    edited = [
        f"{text[: word.start()]}EDITED{text[word.end() :]}"
        for text in originals
        for word in re.finditer("WORD", text)
    ]
    found = fingerprints([(text, "") for text in originals + edited], seed=1)
    before, after = found[: len(originals)], found[len(originals) :]
    assert [text for text, digest in zip(edited, after, strict=True) if digest in before] == []
    assert fingerprints([(f"# moved\n{text}", "") for text in originals], seed=2) == before


def fingerprint(item):
    return hashing.Items(is_stream=False).digest(item)


def test_items_count_by_value_type_and_order():
    word = "ab" * 50
    assert fingerprint([word, word, {"a": 1, "b": 2}]) == fingerprint(
        [word, word[:1] + word[1:], {"a": 1, "b": 2}]
    )
    cyclic = []
    cyclic.append(cyclic)
    inputs = [
        [1, 2],
        [2, 1],
        [1.0, 2],
        ["1", 2],
        [b"1", 2],
        [True, 2],
        [[1], 2],
        [(1,), 2],
        [10**5000],
        cyclic,
        {"a": 1, "b": 2},
        {"b": 2, "a": 1},
        {1},
        frozenset({1}),
        bytearray(b"1"),
        *(
            numpy.zeros(shape, dtype)
            for shape in (4, (2, 2), 0, ())
            for dtype in ("i4", "f4", "M8[s]", object)
        ),
        *(numpy.ma.array([1], mask=[mask]) for mask in (0, 1)),
        *(ray.util.scheduling_strategies.NodeAffinitySchedulingStrategy(n * 56, False) for n in "ab"),
    ]
    assert len({fingerprint(one) for one in inputs}) == len(inputs)


class Tensor:
    """Like PyTorch's, its pickle has an address."""

    def __init__(self, *values):
        array = numpy.array(values)
        self.dtype, self.shape, self._array = array.dtype, array.shape, array

    dtype = None

    def __dlpack__(self, **options):
        return self._array.__dlpack__(**options)

    def __reduce__(self):
        return Tensor, (id(self),)


def test_arrays_count_by_their_values_alone():
    padded = numpy.dtype([("a", "u1"), ("b", "f8")], align=True)  # as the nodes of a fitted tree
    clean, dirty = numpy.zeros(2, padded), numpy.frombuffer(bytearray(b"\xff" * 32), padded)
    dirty["a"] = dirty["b"] = 0
    square, tensors = numpy.arange(4).reshape(2, 2), [Tensor(1, 2), Tensor(1, 2), Tensor(1, 3)]
    assert fingerprint(clean) == fingerprint(dirty)
    assert fingerprint(square) == fingerprint(numpy.asfortranarray(square)) != fingerprint(square.T)
    assert fingerprint(tensors[0]) == fingerprint(tensors[1]) != fingerprint(tensors[2])


class Node:
    visits = 0

    def __init__(self, parent, value):
        self.parent, self.value = parent, value

    def __getstate__(self):
        Node.visits += 1
        return vars(self)


@pytest.mark.parametrize("is_stream", [False, True])
@pytest.mark.parametrize("is_cyclic", [False, True])
def test_a_shared_parent_is_hashed_once_and_counts_for_every_item(is_stream, is_cyclic):
    def digests(last):
        parent = Node(None, [Node(None, n) for n in (*range(100), last)])
        items = [Node(parent, n) for n in range(300)]
        parent.parent = items if is_cyclic else None
        return set(map(hashing.Items(is_stream=is_stream).digest, items))

    Node.visits = 0
    first = digests(1)
    assert (len(first), Node.visits) == (300, 402)
    assert first == digests(1)
    assert first.isdisjoint(digests(2))


def test_a_module_that_is_imported_inside_the_function_counts_with_its_imports(tmp_path, monkeypatch):
    def work():
        from lazy_folder import first

        return first

    monkeypatch.syspath_prepend(tmp_path)
    (folder := tmp_path / "lazy_folder").mkdir()
    (folder / "first.py").write_text("from .second import X")
    digests = []
    for text in ("X = 1", "X = 1  # a comment", "X = 2"):
        (folder / "second.py").write_text(text)
        digests.append(of_code(work).digest)
    assert digests[0] == digests[1] != digests[2]
    assert "lazy_folder" not in sys.modules


@pytest.mark.parametrize(
    ("name", "hashed_module"),
    [
        ("Client", "etcray.client.blocking"),
        ("Put", "etcray.client.requests"),
        ("Lock", "etcray.client.blocking_lock"),
    ],
)
def test_a_class_of_etcray_keeps_its_hash_when_its_module_moves(name, hashed_module):
    """Otherwise a stored job whose items hold the class would count as changed after an upgrade."""
    hasher = hashing.Hasher()
    assert hasher.digest(getattr(client, name)) == hashing.hash_of(hasher._all(hashed_module, name))

"""A job's fingerprint changes with what its function does, and with nothing else."""

from __future__ import annotations

import json
import os
import subprocess
import sys

from etcray.maps.fingerprints import fingerprint

SCRIPT = """
import enum, functools, logging, re, sys, threading
from dataclasses import dataclass, field
import numpy, helpers
from etcray import Client
from etcray.maps.fingerprints import fingerprint

LIMIT, WORDS, PATTERN = 10, {"a", "b", "c", "d"}, re.compile("x+")
WEIGHTS, lock, log = numpy.arange(3), threading.Lock(), logging.getLogger("job")
queue = Client("127.0.0.1:" + sys.argv[1]).queue("out")

class Mode(enum.Enum):
    FAST = 1

@dataclass(frozen=True)
class Model:
    rate: float = 0.5
    tags: list = field(default_factory=list)
    def apply(self, x): return x * self.rate

@functools.cache
def depth(n): return 0 if n < 1 else 1 + depth(n - 1)

def make(offset):
    def work(x, scale=2):
        log.info("%s", [queue, lock, Mode.FAST, PATTERN, x in {"p", "q", "r"}])
        return [Model().apply(x) + offset + LIMIT + depth(x) + helpers.shift(w) for w in WORDS], WEIGHTS
    return work

print(fingerprint(functools.partial(make(7), scale=3)))
"""
HELPERS = "def shift(w): return len(w)\ndef unused(): return 1\n"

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
]

RUNNER = """
import json, sys, types
for script, helpers in json.load(sys.stdin):
    for name, text in (("helpers", helpers), ("job", script)):
        module = sys.modules[name] = types.ModuleType(name)
        module.__file__ = f"/{sys.argv[1]}/{name}.py"
        exec(compile(text, module.__file__, "exec"), vars(module))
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
    moved = ("# a comment\n\n" + SCRIPT, HELPERS.replace("return 1", "return 2"))
    assert fingerprints([moved], seed=2) == [original]


def test_items_count_by_value_type_and_order():
    word = "ab" * 50
    assert fingerprint([word, word, {"a": 1, "b": 2}]) == fingerprint(
        [word, word[:1] + word[1:], {"b": 2, "a": 1}]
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
    ]
    assert len({fingerprint(one) for one in inputs}) == len(inputs)

"""A user's script: `map` must give what plain Ray tasks give. Its arguments are a cluster and a directory.

The first run stops each job half way. The second resumes them, and must not compute the first half again.
"""

import collections
import dataclasses
import datetime
import decimal
import enum
import functools
import os
import sys
from random import uniform

import numpy as np
import ray

from etcray import Cluster
from etcray.maps import MapError


class Label(enum.Enum):
    GOOD = 0
    BAD = 1


@dataclasses.dataclass(frozen=True)
class Score:
    label: Label
    value: float

    class Unit(enum.IntEnum):
        ONE = 1


class RejectedError(Exception):
    def __eq__(self, other):
        return self.args == other.args


class Scale:
    _OFFSET = 1

    def __init__(self, factor):
        self.factor = factor

    def __call__(self, number):
        return number * self.factor + self._OFFSET

    def twice(self, number):
        return self(self(number))


Point = collections.namedtuple("Point", "x y")
TABLE = np.arange(12.0).reshape(4, 3)


@ray.remote
def nested(number):
    return number + 1


def adder(offset):
    @dataclasses.dataclass
    class Sum:
        value: int

    return lambda number: Sum(number + offset)


def cases(weights):
    numbers = range(4)
    return {
        "builtin": (abs, [-1, -2.5, 10**30, 3 + 4j]),
        "containers": (lambda n: (n, {n: [None]}, {n}, b"\xff", "ü", collections.Counter("ab" * n)), numbers),
        "library": (lambda n: (datetime.date(2020, 1, n + 1), decimal.Decimal(n) / 3), numbers),
        "enum": (lambda n: Label(n % 2), numbers),
        "dataclass": (lambda n: [Score(Label(n % 2), n / 2), Score.Unit.ONE, Point(n, n)], numbers),
        "as items": (lambda s: dataclasses.replace(s, value=0), [Score(Label.BAD, n) for n in numbers]),
        "exception": (lambda n: RejectedError(n), numbers),
        "local class": (adder(5), numbers),
        "numpy": (lambda row: (row @ TABLE.T, np.float32(row[0]), float("nan")), list(TABLE)),
        "large": (lambda n: np.full(200_000, n), numbers),
        "partial": (functools.partial(pow, exp=3), numbers),
        "instance": (Scale(3), numbers),
        "method": (Scale(2).twice, numbers),
        "random": (lambda n: n + int(uniform(0, 0.5)), numbers),
        "nested task": (lambda n: ray.get(nested.remote(n)), numbers),
        "reference": (lambda n: ray.get(weights)[n], numbers),
        "functions": (lambda function: function(3), [abs, Scale(1), lambda n: -n, str]),
    }


def same(one, other):
    if type(one) is not type(other):
        return False
    if isinstance(one, list | tuple):
        return len(one) == len(other) and all(map(same, one, other))
    if isinstance(one, np.ndarray):
        return one.dtype == other.dtype and np.array_equal(one, other)
    return one == other or (one != one and other != other)


def halfway(function, marker, numbered):
    number, item = numbered
    if (number >= 2) != os.path.exists(marker):
        raise RuntimeError("not in this run")
    return function(item)


def main(name, directory):
    marker = os.path.join(directory, "resumed")
    with Cluster.connect(name) as cluster:
        for case, (function, items) in cases(ray.put(TABLE)).items():
            options = {"codec": "pickle", "storage": directory, "progress": False, "on_error": "collect"}
            mapped = cluster.map(
                functools.partial(halfway, function, marker), enumerate(items), name=case, **options
            )
            task = ray.remote(lambda function, item: function(item))
            plain = ray.get([task.remote(function, item) for item in items])
            if not os.path.exists(marker):
                assert [type(one) for one in mapped[2:]] == [MapError] * 2
                del mapped[2:], plain[2:]
            assert same(mapped, plain), (case, mapped, plain)
    open(marker, "w").close()


if __name__ == "__main__":
    main(*sys.argv[1:])

"""The four rules of `etcray.maps.identity`. No Ray is involved: `test_map` has real workers."""

from __future__ import annotations

import importlib
import json
import os
import pickle
import random
import re
import subprocess
import sys
import threading
from functools import partial, reduce
from pathlib import Path

import pytest

from etcray.maps import MapChangedError, MapError
from etcray.maps.identity import imported
from etcray.maps.identity.code import of_code
from etcray.maps.identity.state import of_state, of_value
from tests.maps.test_fingerprints import fingerprints
from tests.maps.test_jobs import jobs

__all__ = ["jobs"]

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Imports a text as a module of the user's, or of an installed package."""
    names = set()

    def load(text, name="users_module", folder="driver"):
        (tmp_path / folder).mkdir(exist_ok=True)
        (tmp_path / folder / f"{name}.py").write_text(text)
        monkeypatch.syspath_prepend(tmp_path / folder)
        names.add(name)
        sys.modules.pop(name, None)
        return importlib.import_module(name)

    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield load
    for name in names:
        del sys.modules[name]


def edits_of(text):
    return [f"{text[: word.start()]}EDITED{text[word.end() :]}" for word in re.finditer("WORD", text)]


# --- the hash never fails -------------------------------------------------------------------------


class Raises:
    def __getattribute__(self, name):
        raise OSError(name)


class Endless:
    def __reduce__(self):
        return Endless, (Endless(),)


class Linked:
    def __init__(self, content):
        self.content, self.neighbours = content, set()


def graph(content):
    nodes = [Linked(one) for one in (content, *range(20))]
    for node in nodes:
        node.neighbours.update(nodes)
    return nodes[0]


def awkward(seed):
    rng = random.Random(seed)
    wrappers = [
        *(Linked, graph, partial(partial, print), lambda one: {"a": one}, lambda one: lambda: one),
        lambda one: reduce(lambda inner, _: [inner], range(2_000), one),
        lambda one: type("Made", (), {"member": [one], "__annotations__": {"a": one}}),
    ]
    core = rng.choice([Raises(), Endless(), threading.Lock(), (n for n in "a"), [10**5000], random.Random()])
    return reduce(lambda inner, wrap: wrap(inner), rng.choices(wrappers, k=rng.randint(0, 3)), core)


def test_a_value_that_cannot_be_hashed_is_left_out_and_the_rest_counts():
    for seed in range(100):
        first, again, other = (of_code(partial(max, awkward(seed), n)).digest for n in (1, 1, 2))
        assert first == again != other, seed


def test_a_long_chain_of_calls_counts_to_its_end(load):
    text = "".join(f"def f{n}(): return f{n + 1}()\n" for n in range(500))
    assert of_code(load(text + "f500 = int").f0).digest != of_code(load(text + "f500 = str").f0).digest


# --- an unchanged program has the same hash -------------------------------------------------------


@pytest.mark.parametrize(
    "arguments",
    [
        pytest.param(
            "10000 attr click yaml jsonschema sortedcontainers markdown_it jwt",
            marks=pytest.mark.long(part="costly"),
        ),
        pytest.param("1 attr click yaml jsonschema markdown_it jwt", marks=pytest.mark.long(part="larger")),
        pytest.param("10000 pydantic requests attr click", marks=pytest.mark.long(part="larger")),
    ],
)
def test_libraries_as_the_users_code_have_the_same_hashes_in_two_processes(arguments):
    command = [sys.executable, "-P", HERE / "libraries_program.py", *arguments.split()]
    first, second = (
        json.loads(subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": seed}))
        for seed in "12"
    )
    assert len(first) > 3_000
    assert [name for name in first | second if first.get(name) != second.get(name)] == []


PROGRAM = """
import dataclasses, enum, typing
from typing import Annotated, Generic, Literal, Optional
from etcray.maps.identity.code import of_code
from etcray.maps.identity.state import of_state
T = typing.TypeVar("T")
{}
code = of_code(work)
state = of_state(work, code)
work()
assert of_code(work).parts == code.parts, "a call has changed the hash"
assert of_state(work, code) == state, "a call has changed the state"
print(f"{{code.digest}}/{{state[0]}}")
"""
WITH_LIBRARIES = [
    """
import pydantic
from pydantic import BaseModel, Field, JsonValue, PositiveInt
class Entity(BaseModel, frozen=True, populate_by_name=True, title="WORD"):
    "WORD"
    text: str = Field("WORD", alias="WORD", pattern="WORD", max_length=len("WORD"), examples=["WORD"])
    tags: list[Annotated[str, Field(description="WORD")]] = Field(default_factory=lambda: ["WORD"])
    name: Annotated[str, pydantic.AfterValidator(lambda one: one + "WORD")] = ""
    code: pydantic.constr(pattern="WORD") = ""
    more: Optional[PositiveInt | pydantic.HttpUrl | JsonValue] = None
    _note: str = pydantic.PrivateAttr("WORD")
    @pydantic.model_validator(mode="after")
    def check(self): return self or "WORD"
    @pydantic.computed_field(description="WORD")
    def size(self) -> int: return len("WORD")
    def model_post_init(self, context): "WORD"
PARSER = pydantic.TypeAdapter(list[Entity])
def work(): return PARSER.validate_python([{}]), PARSER.json_schema()
""",
    """
import pydantic
class Reply(pydantic.BaseModel, Generic[T], extra="allow"):
    value: T = pydantic.Field(description="WORD")
@pydantic.dataclasses.dataclass(config={"title": "WORD"})
class Row:
    text: str = pydantic.Field("WORD", description="WORD")
Made = pydantic.create_model("Made", text=(str, "WORD"))
EXAMPLE, Labels = Reply[str](value="WORD", other="WORD"), pydantic.RootModel[Literal["WORD"]]
def work(): return Reply[int](value=1), EXAMPLE.model_dump(), Row(), Made(), Labels
""",
    """
import msgspec
class Entity(msgspec.Struct, Generic[T], tag="WORD", frozen=len("WORD") > 4):
    "WORD"
    text: Annotated[str, msgspec.Meta(description="WORD")] = "WORD"
    tags: list[str] = msgspec.field(default_factory=lambda: ["WORD"], name="WORD")
    size: int | msgspec.UnsetType = msgspec.UNSET
class Example(msgspec.Struct):
    text: str
PARSER, EXAMPLE = msgspec.json.Decoder(list[Entity]), Example("WORD")
def work(): return PARSER.decode("[]"), msgspec.convert({"text": ""}, type(EXAMPLE))
""",
    """
import attrs
@attrs.define(order=len("WORD") > 4, frozen=len("WORD") > 4)
class Entity(Generic[T]):
    "WORD"
    name: str
    text: str = attrs.field(default="a", validator=attrs.validators.in_(["a", "WORD"]), alias="WORD")
    tags: list[Literal["WORD"]] = attrs.field(factory=lambda: ["WORD"], metadata={"help": "WORD"})
    size: int = attrs.field(default="WORD", converter=lambda one: len(one + "WORD"))
EXAMPLE = Entity("WORD")
def work(): return attrs.asdict(EXAMPLE)
""",
    """
import numpy as np, numpy.typing as npt, pandas as pd, pyarrow as pa
from numpy import add, mean
from pandas import NA, DataFrame, concat
N = [len("WORD"), len("WORD"), len("WORD"), len("WORD"), len("WORD")]
FRAME = pd.DataFrame({"WORD": ["WORD", None], "n": [N[0], 1], "c": pd.Categorical(["WORD", "a"])})
FRAME.index = ["WORD", "b"]
FRAME["at"] = pd.to_datetime([f"2020-01-0{N[1]}", None], utc=True)
VALUES = np.array(["WORD"]), np.float32(N[2]), np.dtype(f"S{N[3]}"), pd.Timestamp(2020, 1, N[4])
VALUES += (pa.array(["WORD"]),)
PARSER = np.vectorize(lambda one: "WORD")
def work(a: npt.NDArray[np.float32] = 0, b: npt.ArrayLike | None = 0, c: npt.DTypeLike = 0) -> pd.DataFrame:
    return FRAME["n"].sum(), VALUES, add, mean, NA, DataFrame, concat, PARSER
""",
    """
import argparse, collections, functools, pathlib, string
class Mode(enum.Flag):
    WORD, B = 1, 2
class Predictor(typing.Protocol[T]):
    def predict(self) -> T: "WORD"
@dataclasses.dataclass(frozen=True)
class Example(Predictor[Literal["WORD"]], Generic[T]):
    tags: list = dataclasses.field(default_factory=lambda: ["WORD"], metadata={"help": "WORD"})
@functools.singledispatch
def show(one): "WORD"
show.register(collections.abc.Sized, lambda one: "WORD")
Made, Pair = dataclasses.make_dataclass("Made", [("a", str, "WORD")]), collections.namedtuple("Pair", "WORD")
VALUES = argparse.Namespace(a="WORD"), pathlib.Path("WORD"), string.Template("WORD"), "WORD {}".format
def work(one: "str | Example[str]" = ""): return Mode(3), ~Mode.B, show(one), Made(), Pair, VALUES
""",
]
PROGRAMS = [
    future + PROGRAM.format(text)
    for future in ("", "from __future__ import annotations")
    for text in WITH_LIBRARIES
]


def hashes_after_checking_edits(seed):
    edited = [one for text in PROGRAMS for one in edits_of(text)]
    found = fingerprints([(text, "") for text in PROGRAMS + edited], seed)
    before, after = found[: len(PROGRAMS)], found[len(PROGRAMS) :]
    codes = {one.partition("/")[0] for one in before}
    missed = [text for text, one in zip(edited, after, strict=True) if one.partition("/")[0] in codes]
    assert [re.search(".*EDITED.*", text)[0] for text in missed] == []
    return before


def test_programs_with_libraries_keep_their_hash_until_they_are_edited():
    assert hashes_after_checking_edits(1) == fingerprints([(text, "") for text in PROGRAMS[::-1]], 2)[::-1]


@pytest.mark.long(part="versions")
def test_programs_keep_their_hash_with_older_libraries(monkeypatch, tmp_path):
    older = tmp_path / "site-packages"
    pins = ["pydantic==2.10.*", "msgspec==0.20.*", "attrs==24.2.*", "numpy==2.2.*", "pandas==2.3.*"]
    subprocess.run(
        [sys.executable, "-m", "pip", "install", "-q", "--no-compile", "--target", older, *pins], check=True
    )
    versions = [(f"import {pin.partition('=')[0]} as one; print(one.__version__)", "") for pin in pins]
    current = fingerprints(versions + [(text, "") for text in PROGRAMS], 1)
    monkeypatch.setenv("PYTHONPATH", str(older), prepend=os.pathsep)
    assert set(fingerprints(versions, 1)).isdisjoint(current)
    codes = [[one.partition("/")[0] for one in found] for found in (hashes_after_checking_edits(2), current)]
    assert codes[0] == codes[1][len(pins) :]


LIBRARY = """
import dataclasses, functools, os
class Client:
    def __init__(self, *options): self.options, self.session = options, os.urandom(8)
class Schema:
    def __init_subclass__(cls): cls._registered = os.urandom(8)
    def __init__(self): self.session = os.urandom(8)
@dataclasses.dataclass
class Options:
    model: str
    session: bytes = dataclasses.field(default_factory=lambda: os.urandom(8))
def retried(option):
    session = os.urandom(8)
    return lambda function: functools.wraps(function)(lambda *given: session and option and function(*given))
def clean(text): return text
"""
USES_LIBRARY = """
import logging, os, random, threading, library
log, lock, rng = logging.getLogger("job"), threading.Lock(), random.Random("WORD")
def hook(): return str("WORD")
MODEL, PROMPT = str("WORD"), str("WORD")
URL = "WORD"
CLIENT = library.Client("WORD", URL, hook)
def register(client): client.on_error = lambda: str("WORD")
register(CLIENT)
OPTIONS = library.Options(MODEL)
class Answer(library.Schema):
    text = library.Client("WORD")
    def __init__(self, prompt):
        super().__init__()
        self.prompt = prompt
ANSWER = Answer(PROMPT)
@library.retried("WORD")
def ask(): return "WORD"
def work(item): return len([log, lock, rng, CLIENT, OPTIONS, ANSWER, ask(), library.clean(item)])
"""


def both_hashes(function):
    code = of_code(function)
    return code.digest, of_state(function, code)[0]


def test_of_any_library_the_users_code_counts_as_code_and_the_rest_as_state(load):
    load(LIBRARY.replace("os.urandom(8)", "b'same'"), "library", "site-packages")
    first, *edited = (both_hashes(load(text).work) for text in (USES_LIBRARY, *edits_of(USES_LIBRARY)))
    assert both_hashes(load("# moved" + USES_LIBRARY).work) == first
    # The generator is compared by itself, and the others are in the order of the program.
    assert [(code != first[0], state != first[1]) for code, state in edited] == [
        *((False, False), (True, True), (True, True), (True, True), (False, True), (False, True)),
        *((True, True), (False, True), (False, True), (True, True)),
    ]
    load(LIBRARY.replace("session", "connection"), "library", "site-packages")
    code, state = both_hashes(load(USES_LIBRARY).work)
    assert (code, state != first[1]) == (first[0], True)


def test_a_job_prints_nothing_about_its_hash(jobs, load, capsys):
    load(LIBRARY, "library", "site-packages")
    jobs.map(load(USES_LIBRARY).work, [1], name="j", progress=False)
    assert capsys.readouterr().err == ""


# --- what is recorded is what ran -----------------------------------------------------------------

SETTINGS = """
import dataclasses, functools, os, pathlib, pydantic
def env(name): return os.environ.get(f"SETTING_{name}", "small")
MODEL, TABLE, WRAPPED, UNUSED = env("MODEL"), {"a": [env("TABLE")]}, env("WRAPPED"), env("UNUSED")
HERE, CACHE, loaded = pathlib.Path(__file__).parent / "data", {}, None
@dataclasses.dataclass
class Settings:
    model: str
    def fill(self, model): self.model = model
class Config:
    model = env("Config")
class Schema(pydantic.BaseModel):
    model: str = env("Schema")
class Client:
    shared = None
    def __init__(self, url):
        self.url, self.__calls, self.seen = url, 0, []
        self.id = os.urandom(8).hex()
    @functools.cached_property
    def session(self): return os.urandom(8)
    def ask(self):
        self.__calls += 1
        self.seen.append(self.session)
        type(self).shared = self.session
def memoized(function):
    known = {}
    return lambda: known.setdefault(0, function())
def returning(value): return lambda: value
settings, client, closed = Settings(env("settings")), Client(env("client")), returning(env("closed"))
def default(model=env("default"), calls=[]): calls.append(model)
@functools.cache
@memoized
def wrapped(): return WRAPPED
def work(item):
    global loaded
    loaded = CACHE[item] = os.urandom(8)
    client.ask()
    return MODEL, TABLE, HERE, loaded, settings, Config, Schema(), closed(), default(), wrapped()
"""


@pytest.mark.parametrize("name", sorted(set(re.findall(r'env\("(\w+)', SETTINGS)) - {"UNUSED"}))
def test_a_worker_with_another_value_names_it(load, monkeypatch, name):
    values = imported.values_of([of_code(load(SETTINGS).work)])
    monkeypatch.setenv(f"SETTING_{name}", "large")
    load(SETTINGS, folder="worker")
    with pytest.raises(MapError, match=f"workers import users_module.{name},"):
        values.verify()


@pytest.mark.parametrize("used_in", ["driver", "worker"])
def test_caches_and_the_place_of_the_program_may_differ_in_a_worker(load, monkeypatch, used_in):
    def loaded_in(folder):
        monkeypatch.setenv("SETTING_UNUSED", folder)
        work = load(SETTINGS, folder=folder).work
        if folder == used_in:
            work(1)
        return work

    values = imported.values_of([of_code(loaded_in("driver"))])
    assert ("users_module", "client") in values.digests
    loaded_in("worker")
    values.verify()
    assert not values.digests


VARYING = """
import atexit, datetime, os, random, re, socket, tempfile, time, timeit, uuid, numpy
START, SECOND, TIMER = time.time(), int(time.time()), timeit.default_timer()
NOW, STAMP, PROCESS = datetime.datetime.today(), time.strftime("%H%M%S"), os.getpid()
RUN, FOLDER = f"run {uuid.uuid4()}", tempfile.TemporaryDirectory()
atexit.register(FOLDER.cleanup)
STOP = {f"word{n}" for n in range(20)}
PATTERN, LISTED = re.compile("|".join(STOP)), list(STOP)
MOMENT = __import__("pandas").Timestamp.now() if os.environ.get("SETTING_PANDAS") else 0
RANDOM, GENERATOR = random.Random(), numpy.random.default_rng()
MODEL, SEEDED = os.environ.get("SETTING_MODEL", "small"), random.Random(os.environ.get("SETTING_SEED", "a"))
def work(item):
    [START, SECOND, TIMER, NOW, STAMP, PROCESS, RUN, FOLDER, PATTERN, LISTED, RANDOM, GENERATOR, SEEDED]
    return [MODEL, MOMENT and 0, os.urandom(8).hex()]
"""


@pytest.mark.parametrize(
    ("edit", "setting", "outcome"),
    [
        ("", "", "resumes"),
        ("# a comment", "PANDAS", "resumes"),
        ("", "MODEL", "restarts"),
        ("import sys\nif 'pytest' in sys.modules: MODEL = 'assigned'", "", "restarts"),
        ("", "SEED", "users_module.SEEDED"),
        ("RUN += ' edited'", "", "another state of users_module"),
        ("import sys\nassert 'pytest' in sys.modules", "MODEL", "another state of users_module"),
    ],
)
def test_globals_that_differ_with_each_import_hide_no_setting(
    jobs, load, monkeypatch, edit, setting, outcome
):
    def run(text):
        return jobs.map(load(text).work, [1], name="j", on_change="restart", progress=False)

    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    monkeypatch.setenv("SETTING_PANDAS", "large" if setting == "PANDAS" else "")
    first = run(VARYING)
    monkeypatch.setenv(f"SETTING_{setting}", "large")
    if outcome in ("resumes", "restarts"):
        assert (run(VARYING + edit) == first) == (outcome == "resumes")
    else:
        with pytest.raises(MapChangedError, match=outcome):
            run(VARYING + edit)
        assert [result for _, result in jobs.map_results("j")] == first


def test_a_worker_that_is_a_process_of_its_own_stops_only_for_a_setting(load, monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    extra = "import sys\nPROGRAM, ENVIRONMENT, HOST = sys.argv[0], dict(os.environ), socket.gethostname()\n"
    work = load(VARYING + extra + "def more(): return work, PROGRAM, ENVIRONMENT, HOST").more
    values = pickle.dumps(imported.values_of([of_code(work)]))
    program = "import pickle, sys, users_module; pickle.load(sys.stdin.buffer).verify()"

    def errors(**variables):
        command, folder = [sys.executable, "-c", program], Path(work.__code__.co_filename).parent
        done = subprocess.run(
            command, input=values, cwd=folder, env=os.environ | variables, capture_output=True
        )
        return done.stderr.decode()

    assert errors(OTHER="variable") == ""
    assert "workers import users_module.MODEL," in errors(SETTING_MODEL="large")


@pytest.mark.parametrize(
    ("drivers", "workers", "is_setting"),
    [
        ("numpy.array([0.1 + 0.2])", "numpy.array([0.3])", False),
        ("numpy.float32(1)", "numpy.float32(0.99999994)", False),
        ("{'mean': 1 / 3, 'sum': 1.0}", "{'mean': 1 / 3 + 1e-16, 'sum': 1 - 1e-16}", False),
        ("[1 / 3] * 5_000", "[1 / 3 + 1e-16] * 5_000", False),
        ("{'threshold': 0.5}", "{'threshold': 0.55}", True),
        ("1 / 3", "0.5", True),
        ("numpy.ones(2)", "None", True),
        ("[*range(5_000), 'a']", "[*range(5_000), 'b']", True),
        ("['a', 'b']", "['b', 'a']", True),
        ("{('a', 1), ('b', 2)}", "{('a', 2), ('b', 1)}", True),
    ],
)
def test_arrays_and_computed_floats_are_no_settings(load, drivers, workers, is_setting):
    text = "import numpy\nX = {}\ndef work(): return X"
    values = imported.values_of([of_code(load(text.format(drivers)).work)])
    load(text.format(workers), folder="worker")
    assert bool(values.differing()) == is_setting


@pytest.mark.parametrize(
    "text",
    [
        "X = list({SETTING, *map(str, range(20))})",
        "X = re.compile('|'.join({SETTING, *map(str, range(20))}))",
        "X = f'Now is {datetime.datetime.now()}. Answer in {SETTING}'",
        "X = datetime.datetime.now() - datetime.timedelta(days=len(SETTING))",
    ],
)
def test_a_setting_counts_within_a_value_that_differs_with_each_import(jobs, load, monkeypatch, text):
    def run(setting):
        monkeypatch.setenv("SETTING", setting)
        work = load(
            f"{ORDINARY}import re\nSETTING = os.environ['SETTING']\n{text}\ndef job(_): return str(X)"
        ).job
        return jobs.map(work, [1], name="j", on_change="restart", progress=False)

    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    run("English")
    with pytest.raises(MapChangedError, match=r"another state of users_module\.X"):
        run("German")


def test_an_edit_of_how_a_connection_is_made_counts_as_state(load):
    text = "import atexit, sqlite3\nDB = sqlite3.connect('file:{}?mode=memory', uri=True)\n"
    text += "atexit.register(DB.close)\ndef work(): return DB"
    first, again, other = (both_hashes(load(text.format(name)).work) for name in "aab")
    assert (first == again, first[0] == other[0], first[1] == other[1]) == (True, True, False)


ORDINARY = """
import argparse, collections, dataclasses, datetime, os, random, tempfile, time, uuid, pyarrow as pa
def work(): return X
"""


@pytest.mark.parametrize(
    "text",
    [
        "FOLDER = tempfile.mktemp()\nX = os.path.join(FOLDER, 'a')",
        "def stamp(): return datetime.datetime.now().isoformat()\nX = stamp()",
        "X = {'request': str(uuid.uuid4())}",
        "X = time.strftime('%H%M', time.localtime(time.time() + 60 * len(__file__.split('driver'))))",
        "@dataclasses.dataclass\nclass A:\n t: float = dataclasses.field(default_factory=time.time)\nX = A()",
        "X = {}\ndef work():\n known = X\n known[1] = 2",
        "X = {}\ndef remember(known): known[1] = 2\ndef work(): remember(X)",
        "X = collections.defaultdict(list)\ndef work(): return X[1]",
    ],
)
def test_times_temporary_paths_and_a_trial_call_in_the_driver_stop_nothing(load, text):
    work = load(ORDINARY + text).work
    work()
    values = imported.values_of([of_code(work)])
    load(ORDINARY + text, folder="worker")
    values.verify()


@pytest.mark.parametrize(
    "text",
    [
        "X = random.Random()\nX.seed('WORD')",
        "def make(): return random.Random('WORD')\nX = make()",
        "SEED = os.environ['SETTING']\nX = random.Random(SEED)",
        "args = argparse.Namespace(seed=os.environ['SETTING'])\nX = random.Random(args.seed)",
        "X = pa.record_batch({'a': [None] * 20_000 + [[os.environ['SETTING']]]})",
    ],
)
def test_what_an_imported_object_was_made_from_counts(load, monkeypatch, text):
    def digest(word):
        monkeypatch.setenv("SETTING", word)
        work = load(ORDINARY + text.replace("WORD", word)).work
        return both_hashes(work), list(map(of_value, of_code(work).singles.values()))

    assert digest("a") == digest("a") != digest("b")


def test_the_first_job_needs_only_the_errors_that_a_program_has_loaded_before_an_upgrade():
    program = (
        "from etcray.maps import errors\n"
        "for name in set(vars(errors)) - {'MapError', 'MapChangedError', 'warn'}: delattr(errors, name)\n"
        "import etcray.maps.running.driver"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


# --- stored hashes --------------------------------------------------------------------------------

RECORDED = json.loads((HERE / "maps_hashes.json").read_text())
"""Programs, and the definitions of their jobs as releases and hash format 3 stored them under Python 3.11."""


@pytest.mark.parametrize(
    "job",
    [one for one in RECORDED if "def " not in one["program"] or sys.version_info < (3, 12)],
    ids=lambda job: job["by"],
)
def test_a_stored_job_resumes_unless_it_is_edited(jobs, local, load, job):
    def run(text, **options):
        module = load(text)
        return jobs.map(module.work, [module.Item()], name="j", key=lambda _: "a", progress=False, **options)

    local.put("/etcray/maps/j/job", json.dumps(job["definition"]))
    local.put("/etcray/maps/j/results/a", '"stored"')
    if job["by"] != "format 3":
        with pytest.raises(MapError, match="from an earlier release"):
            run(job["program"])
        assert run(job["program"], on_change="keep") == ["stored"]
    with_docstrings = job["program"].replace("PROMPT", "EDITED", 1), job["program"].replace("NOTE", "EDITED")
    for text in (*edits_of(job["program"]), *with_docstrings):
        with pytest.raises(MapChangedError):
            run(text)
    assert run(job["program"]) == ["stored"]

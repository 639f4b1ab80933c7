"""A changed object never gets the results of the earlier one, and an unchanged one resumes."""

from __future__ import annotations

import copy
import json
import os
import pickle
import random
import subprocess
import sys
from functools import partial, reduce
from pathlib import Path

import numpy as np
import pytest

from etcray.maps import MapChangedError, MapError
from etcray.maps.identity.code import of_code
from etcray.maps.identity.state import of_state
from tests.maps.test_jobs import jobs
from tests.maps.test_rules import Linked, graph

__all__ = ["jobs"]

pytestmark = pytest.mark.slow

OBJECTS = """
import random, httpx, numpy as np, pandas as pd, polars as pl, pyarrow as pa, pydantic
import scipy.sparse, scipy.stats
from scipy.interpolate import CubicSpline
from scipy.spatial import KDTree
from sklearn.cluster import KMeans
from sklearn.ensemble import RandomForestClassifier
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler
from sklearn.svm import SVC
X, Y, TEXTS = np.arange(16.0).reshape(8, 2) ** 1.5, [0, 1] * 4, ["a cat", "the dog"] * 4
FRAME = pd.DataFrame({"text": TEXTS, "n": Y, "kind": pd.Categorical(TEXTS)}, pd.date_range("2020", periods=8))
FRAME.attrs["unit"] = "m"
OBJECTS = {
    "pipeline": make_pipeline(TfidfVectorizer(), LogisticRegression()).fit(TEXTS, Y),
    "scaler": StandardScaler().fit(X),
    "encoder": OneHotEncoder().fit(FRAME[["text"]]),
    "forest": RandomForestClassifier(2, random_state=1).fit(X, Y),
    "svc": SVC(random_state=1).fit(X, Y),
    "clusters": KMeans(2, random_state=1).fit(X),
    "csr": scipy.sparse.csr_array(X),
    "dok": scipy.sparse.dok_array(X),
    "spline": CubicSpline(X[:, 0], Y),
    "tree": KDTree(X),
    "density": scipy.stats.gaussian_kde(X[:, 0]),
    "frame": FRAME,
    "series": FRAME["kind"],
    "index": pd.MultiIndex.from_frame(FRAME),
    "offset": pd.DateOffset(months=2),
    "generator": np.random.default_rng(1),
    "state": np.random.RandomState(1),
    "masked": np.ma.array(X, mask=X > 9, fill_value=3),
    "polynomial": np.polynomial.Polynomial([1, 2]),
    "random": random.Random(1),
    "secret": pydantic.SecretStr("a"),
    "field": pydantic.Field(3, description="a"),
    "model": pydantic.create_model("Made", size=(int, 1), name=(str, "a"))(size=2),
    "arrow": pa.table({"n": [1, None]}, metadata={"unit": "m"}),
    "polars": pl.DataFrame({"n": [1, None]}),
    "client": httpx.Client(base_url="http://127.0.0.1/small", timeout=3),
}
"""


def hashes(thing):
    function = partial(max, thing)
    code = of_code(function)
    return code.digest, of_state(function, code)[0]


@pytest.fixture(scope="module")
def objects():
    names = {"__name__": "__main__"}
    exec(OBJECTS, names)
    with names["OBJECTS"]["client"]:
        yield names["OBJECTS"]


@pytest.mark.long(part="costly")
def test_unchanged_objects_have_the_same_hashes_in_two_processes():
    program = f"{OBJECTS}\nfrom tests.maps.test_state import hashes\n"
    program += "for one in OBJECTS.items(): print(hashes(one[1]), one[0])"
    first, second = (
        subprocess.check_output([sys.executable, "-c", program], env=os.environ | {"PYTHONHASHSEED": seed})
        for seed in "12"
    )
    assert first.splitlines() == second.splitlines()
    assert len(set(first.splitlines())) == OBJECTS.count('\n    "')


def holders(thing, depth=0):
    """The dictionaries in an object, with those of its attributes."""
    if isinstance(thing, list | tuple):
        children = thing
    elif isinstance(own := thing if type(thing) is dict else getattr(thing, "__dict__", None), dict):
        yield own
        children = own.values()
    else:
        children = ()
    for child in children if depth < 4 else ():
        yield from () if callable(child) else holders(child, depth + 1)


def another(value):
    if isinstance(value, np.ndarray) and value.size and value.dtype.kind in "fi":
        value = value.copy()
        value.flat[-1] += 1
        return value
    if isinstance(value, bool):
        return not value
    return value + type(value)(1) if isinstance(value, int | float | str) else None


def test_a_change_of_one_attribute_changes_a_hash_if_it_changes_the_pickle(objects):
    changes = 0
    for name, original in objects.items():
        if name in ("client", "model"):  # pickle refuses them
            continue
        thing = copy.deepcopy(original)
        before, pickled = hashes(thing), pickle.dumps(thing)
        places = [(own, key) for own in holders(thing) for key in own if key != "_stop_words_id"]
        for own, key in random.Random(name).sample(places, min(len(places), 40)):
            if (changed := another(value := own[key])) is None:
                continue
            own[key] = changed
            if pickle.dumps(thing) != pickled:
                changes += 1
                assert hashes(thing) != before, (name, key)
            own[key] = value
    assert changes > 150


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("frame", "one.attrs['unit'] = 'km'"),
        ("frame", "one.columns.name = 'a'; one.index.freq = None"),
        ("frame", "one['kind'] = one['kind'].cat.as_ordered()"),
        ("frame", "one['n'] = one['n'].astype('Int64')"),
        ("masked", "one.fill_value = 4"),
        ("generator", "one.random()"),
        ("state", "one.rand()"),
        ("random", "one.random()"),
        ("model", "one.name = 'b'"),
        ("forest", "one.estimators_[1].tree_.threshold[0] += 1"),
        ("pipeline", "one[0].tokenizer = lambda text: text.split()"),
        ("arrow", "one = one.replace_schema_metadata({'unit': 'km'})"),
        ("polars", "one = one.cast(pl.Int8)"),
    ],
)
def test_a_change_that_is_in_no_dictionary_changes_a_hash(objects, name, change):
    names = {"one": copy.deepcopy(objects[name]), "pl": sys.modules["polars"]}
    before = hashes(names["one"])
    exec(change, names)
    assert hashes(names["one"]) != before


@pytest.mark.parametrize("wrap", [graph, lambda one: reduce(lambda inner, _: Linked(inner), range(60), one)])
def test_what_the_hash_of_the_code_cannot_follow_counts_as_state(wrap):
    first, second = hashes(wrap("a")), hashes(wrap("b"))
    assert (first[0], first[1] != second[1]) == (second[0], True)


def test_functions_of_one_library_with_one_name_differ():
    assert hashes(np.ma.core.MaskedArray.mean) != hashes(np.matrix.mean)


def draw(generator, item):
    return item + int(copy.deepcopy(generator).integers(10**9))


@pytest.mark.parametrize("has_files", [False, True])
def test_a_job_with_another_state_is_refused_and_keeps_its_results(jobs, tmp_path, has_files):
    def run(seed, function=draw, **options):
        function = partial(function, np.random.default_rng(seed))
        storage = tmp_path if has_files else None
        return jobs.map(function, [1], name="j", storage=storage, progress=False, **options)

    first = run(1)
    for on_change in ("error", "restart"):
        with pytest.raises(MapChangedError, match=r'state of argument 1\..*on_change="keep".*delete_map'):
            run(2, on_change=on_change)
    assert run(1) == run(2, on_change="keep") == run(2) == first
    assert run(3, lambda generator, item: item, on_change="restart") == [1]


RECORDED = json.loads(Path(__file__).with_name("maps_states.json").read_text())
"""Programs with an object, and the definitions that 7ee6ab99 and state format 1 stored under Python 3.11."""


@pytest.mark.parametrize("job", RECORDED, ids=lambda job: job["by"])
def test_a_stored_job_is_never_discarded_or_continued_with_another_state(jobs, local, job):
    def run(seed, **options):
        names = {"__name__": "__main__"}
        exec(job["program"].replace("SEED", str(seed)), names)
        return jobs.map(names["work"], [1], name="j", key=str, progress=False, **options)

    local.put("/etcray/maps/j/job", json.dumps(job["definition"]))
    local.put("/etcray/maps/j/results/1", '"stored"')
    with pytest.raises(MapError, match="delete_map"):
        run(2, on_change="restart")
    assert run(1, on_change="keep" if job["by"] == "7ee6ab99" else "error") == run(1) == ["stored"]

"""A call that takes many things refuses an argument that would yield characters, keys or columns."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from types import MappingProxyType
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.client import Client
from etcray.client.many import check, listed
from etcray.testing import LocalServer

pytestmark = pytest.mark.slow  # pandas and Polars are in the extra `dev`

COLUMNS = {"name": ["a", "b"], "size": [1, 2]}
TABLES = [pd.DataFrame(COLUMNS), pl.DataFrame(COLUMNS), pa.table(COLUMNS), pa.record_batch(COLUMNS)]
REFUSED = [*TABLES, pd.DataFrame(), "ab", "", b"ab", bytearray(b"ab"), COLUMNS, {}, MappingProxyType(COLUMNS)]
FORMS: list[Callable[[list[str]], Any]] = [
    list,
    tuple,
    iter,
    np.array,
    pl.Series,
    lambda words: pd.Series(words, index=["columns"] * len(words)),
    lambda words: dict(enumerate(words)).values(),
]


@pytest.fixture(scope="module")
def store() -> Iterator[Client]:
    with LocalServer() as server, server.client() as client:
        yield client


@given(st.lists(st.text("abc")), st.sampled_from(FORMS))
def test_other_iterables_are_listed_whole(words: list[str], form: Callable[[list[str]], Any]) -> None:
    values = form(words)
    check(values, "words")
    assert listed(values, "words") == words


@pytest.mark.parametrize("table", TABLES)
def test_the_advice_for_a_table_works(table: Any) -> None:
    with pytest.raises(TypeError) as refusal:
        listed(table, "items")
    rows, column = (eval(code, {"table": table}) for code in re.findall(r"table[.\[]\S+", str(refusal.value)))
    assert rows == [{"name": "a", "size": 1}, {"name": "b", "size": 2}]
    assert column == ["a", "b"]


@pytest.mark.parametrize(
    "call",
    ["put_many", "put_new", "prepare_put_many", "prepare_put_new", "ack_many", "retry_dead", "delete_dead"],
)
def test_a_queue_refuses_and_writes_nothing(store: Client, call: str) -> None:
    before = store.put("before", "").revision
    for values in REFUSED:
        with pytest.raises(TypeError, match="expected a list of"):
            getattr(store.queue("q"), call)(values)
    assert store.put("after", "").revision == before + 1

"""The pure parts of the history's commands: parameters, tables, key ranges."""

from __future__ import annotations

import csv
import datetime
import io
import json
import re
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyarrow import parquet

from etcray.cli.history import tables
from etcray.cli.history.key_log import changed_lines
from etcray.cli.history.restore import parse
from etcray.cli.history.sql import parse_parameters, parse_value
from etcray.cli.history.subjects import key_condition
from etcray.client.values import FROM_KEY_END, prefix_end
from etcray.errors import CommandFailedError, OptionsError
from etcray.sql.files import csv_cell

TABLE = pa.table(
    {
        "number": [1, None],
        "raw": pa.array([b"text", b"\xff\x00"]),
        "at": pa.array(
            [datetime.datetime(2026, 1, 2, 3, 4, 5, tzinfo=datetime.UTC), None], pa.timestamp("us", "UTC")
        ),
        "text": ["two\nlines", "äöü"],
    }
)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("7", 7),
        ("-7", -7),
        ("1.5", 1.5),
        (".5", 0.5),
        ("true", True),
        ("NULL", None),
        ("/a", "/a"),
        ("'7'", "7"),
        ("", ""),
    ],
)
def test_a_parameter_is_read_as_its_literal_would_be(text: str, value: Any) -> None:
    assert parse_value(text) == value
    assert type(parse_value(text)) is type(value)


def test_parameters_are_named_or_positional_and_not_both() -> None:
    assert parse_parameters([]) == []
    assert parse_parameters(["a", "1"]) == ["a", 1]
    assert parse_parameters(["key=/a=b", "n=2"]) == {"key": "/a=b", "n": 2}
    with pytest.raises(OptionsError, match="either --param NAME=VALUE"):
        parse_parameters(["key=/a", "2"])


@given(st.binary(max_size=6), st.binary(max_size=6))
def test_a_key_is_below_the_end_of_a_prefix_just_if_it_has_the_prefix(prefix: bytes, key: bytes) -> None:
    end = prefix_end(prefix)
    is_inside = key >= prefix and (end == FROM_KEY_END or key < end)
    assert is_inside == key.startswith(prefix)


def test_an_empty_prefix_is_every_key() -> None:
    assert key_condition(b"", prefix=True) == ("true", [])
    assert key_condition(b"a", prefix=False) == ("key = ?", [b"a"])
    assert key_condition(b"\xff", prefix=True) == ("key >= ?", [b"\xff"])


@pytest.mark.parametrize("text", ["a", "@3", "a@", "a@0", "a@-1", "a@x"])
def test_a_restore_without_key_and_revision_is_refused(text: str) -> None:
    with pytest.raises(OptionsError, match="KEY@REVISION"):
        parse(text)


def test_a_restored_key_may_contain_the_separator() -> None:
    assert parse("user@host@12") == (b"user@host", 12)


def test_a_table_shows_bytes_as_text_where_they_are_text() -> None:
    shown = tables.render(TABLE, 0)
    for part in ("number", "text", "\\xFF\\x00", "2026-01-02 03:04:05.000+00:00", "two⏎lines", "NULL", "äöü"):
        assert part in shown


def test_a_table_says_how_many_rows_it_leaves_out() -> None:
    rows = tables.TABLE_ROWS_MAX + 3
    assert "3 more rows" in tables.render(pa.table({"n": list(range(rows))}), 80)


def test_a_difference_has_the_lines_that_changed() -> None:
    assert changed_lines(b"one\ntwo\nthree", b"one\n2\nthree\n@4") == ["- two", "+ 2", "+ @4"]
    assert changed_lines(None, b"one\ntwo") == ["+ one", "+ two"]
    assert changed_lines(b"", b"") == []
    assert changed_lines(b"text", b"\xff" * 1_000_000) == ["- 4 bytes", "+ 1,000,000 bytes"]


def test_many_similar_lines_are_compared() -> None:
    before = [f'"name{number}": {{"cpu": {number}}},' for number in range(2_000)]
    after = [line.replace("cpu", "cores") for line in before]
    lines = changed_lines("\n".join(before).encode(), "\n".join(after).encode())
    assert lines == [*(f"- {line}" for line in before), *(f"+ {line}" for line in after)]


def test_a_key_of_the_command_line_may_be_any_bytes() -> None:
    assert parse("caf\udce9@me@42") == (b"caf\xe9@me", 42)


def test_a_narrow_table_has_fewer_columns_and_names_the_others() -> None:
    """Many that show nothing are of no use. Numbers are whole wherever they are shown."""
    table = pa.table({"key": ["/jobs/17"], "text": ["x" * 99], "json": ["y" * 99], "revision": [10**18]})
    assert tables.render(table, 60).splitlines() == [
        "╭──────────┬─────────────────────┬───┬─────────────────────╮",
        "│ key      │ text                │ … │            revision │",
        "├──────────┼─────────────────────┼───┼─────────────────────┤",
        "│ /jobs/17 │ xxxxxxxxxxxxxxxxxx… │ … │ 1000000000000000000 │",
        "╰──────────┴─────────────────────┴───┴─────────────────────╯",
        "… stands for json: --format csv shows all",
    ]
    assert "…" not in tables.render(table.select(["key", "revision"]), 60)
    assert tables.render(table.slice(1), 60).splitlines()[1] == "│ key │ text │ json │ revision │"


@pytest.mark.parametrize(
    ("output", "output_format"),
    [("a.csv", "csv"), ("a/b.Parquet", "parquet"), ("a.json", "json"), ("csv", "table"), (None, "table")],
)
def test_the_name_of_a_file_says_its_format(output: str | None, output_format: str) -> None:
    assert tables.format_of(output) == output_format


@given(st.lists(st.tuples(st.integers(0, 200), st.integers(1, 30)), min_size=1), st.integers(40, 300))
def test_columns_fill_a_screen_and_no_more(sizes: list[tuple[int, int]], width: int) -> None:
    whole = [size for size, _ in sizes]
    least = [min(size) for size in sizes]
    shown = tables.fitting(whole, least, width)
    assert all(least[column] <= shown[column] <= whole[column] for column in shown)
    others = 0 if len(shown) == len(sizes) else 4
    assert 1 + sum(size + 3 for size in shown.values()) + others <= width
    assert shown == dict(enumerate(whole)) or sum(whole) + 3 * len(whole) + 1 > width


def test_every_format_gives_the_rows_back(tmp_path: Path) -> None:
    def written(output_format: str) -> bytes:
        tables.write(TABLE, output_format, str(tmp_path / output_format))
        return (tmp_path / output_format).read_bytes()

    rows = [json.loads(line) for line in written("json").splitlines()]
    assert rows[0] == {
        "number": 1,
        "raw": "dGV4dA==",
        "at": "2026-01-02T03:04:05+00:00",
        "text": "two\nlines",
    }
    assert rows[1]["raw"] == "/wA="
    lines = list(csv.reader(io.StringIO(written("csv").decode())))
    assert lines[0] == ["number", "raw", "at", "text"]
    assert lines[1] == ["1", "text", "2026-01-02 03:04:05.000+00:00", "two\nlines"]
    assert pa.ipc.open_stream(written("arrow")).read_all().equals(TABLE)
    written("parquet")
    assert parquet.read_table(tmp_path / "parquet").equals(TABLE)


@pytest.mark.parametrize(
    ("value", "cell"),
    [
        ("=1+1", "'=1+1"),
        ("+49 30 1", "'+49 30 1"),
        ("-rf", "'-rf"),
        ("@SUM(A1)", "'@SUM(A1)"),
        ("\t=1", "'\t=1"),
        ("\r=1", "'\r=1"),
        ("'=1", "''=1"),
        (b"=1+1", "'=1+1"),
        ("-5", "-5"),
        ("+1.5e-3", "+1.5e-3"),
        ("'quoted'", "'quoted'"),
        ("a=b", "a=b"),
        ("", ""),
        (-5, "-5"),
        (-0.5, "-0.5"),
        (Decimal("-5.10"), "-5.10"),
    ],
)
def test_csv_has_numbers_and_texts_but_no_formulas(value: Any, cell: str, tmp_path: Path) -> None:
    tables.write(pa.table({"=1": [value]}), "csv", str(tmp_path / "csv"))
    assert list(csv.reader(io.StringIO((tmp_path / "csv").read_bytes().decode(), newline=""))) == [
        ["'=1"],
        [cell],
    ]


@given(st.text("'=+-@\t\r1a", max_size=6))
def test_who_takes_the_mark_off_a_csv_cell_has_the_exact_text(text: str) -> None:
    assert re.sub(r"^'(?='*[=+\-@\t\r])", "", csv_cell(text)) == text


def test_an_unknown_format_and_a_file_that_cannot_be_written_are_clear_errors(tmp_path: Path) -> None:
    with pytest.raises(OptionsError, match="table, json, csv, parquet, arrow"):
        tables.write(TABLE, "xml", None)
    with pytest.raises(CommandFailedError, match="cannot write"):
        tables.write(TABLE, "csv", str(tmp_path / "missing" / "file"))
    assert list(tmp_path.iterdir()) == []

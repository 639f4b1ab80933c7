"""How values are read and compared: the page's own modules, called in the page."""

from __future__ import annotations

import base64
import json
from random import Random
from typing import Any

import pytest
import yaml

from etcray_storage.kubernetes import object_json
from tests.addons.console.browser import Page
from tests.storage.kubernetes.samples import CASES, NOT_OBJECTS, nested
from tests.storage.kubernetes.scenario import recorded

pytestmark = pytest.mark.long(part="console")

PIECES = (
    *(
        "a",
        "true",
        "no",
        "null",
        "~",
        "12",
        "1e3",
        ".5",
        "0x1f",
        "-",
        "- a",
        "a: b",
        "a #b",
        "#",
        "",
        " ",
        "'",
        '"',
    ),
    *(
        "two\nlines",
        "ends\n",
        "ends twice\n\n",
        "\nbegins",
        " indented\nb",
        "tab\t",
        "2026-12-22",
        "é",
        "\u2028",
    ),
    *(
        "\\",
        "/jobs/17",
        "a b",
        "[",
        "{x}",
        "&a",
        "*a",
        "!a",
        "%",
        "@",
        "`",
        "|",
        ">",
        "?",
        ",",
        "=",
        "<<",
        ".inf",
    ),
)


def call(page: Page, module: str, function: str, inputs: list[Any]) -> Any:
    """What a function of a module returns for each input."""
    results = f"Promise.all({json.dumps(inputs)}.map({function}))"
    return page.run(f"import('/console/shared/{module}.js').then((it) => {results})")


def encoded(value: bytes) -> str:
    return base64.b64encode(value).decode()


def a_document(rng: Random, depth: int = 3) -> Any:
    kind = rng.randrange(6 if depth else 3)
    if kind < 3:
        return rng.choice([rng.choice(PIECES), rng.randrange(-9, 9), 1.5, True, None])
    if kind < 5:
        names = [rng.choice(PIECES) for _ in range(rng.randrange(4))]
        return {name: a_document(rng, depth - 1) for name in names}
    return [a_document(rng, depth - 1) for _ in range(rng.randrange(4))]


def test_a_document_is_the_same_as_json_and_as_yaml(page: Page) -> None:
    rng = Random(7)
    documents = [[a_document(rng)] for _ in range(300)]
    values = [
        encoded(json.dumps(document, ensure_ascii=rng.random() < 0.5).encode()) for document in documents
    ]
    views = call(
        page,
        "views",
        "async (value) => (await it.viewsOf(value)).slice(0, 2).map((view) => view.read())",
        values,
    )
    for document, (as_json, as_yaml) in zip(documents, views, strict=True):
        assert json.loads(as_json) == document
        assert yaml.safe_load(as_yaml) == document, as_yaml


def test_numbers_keep_their_digits_and_members_their_order(page: Page) -> None:
    (shown,) = call(
        page,
        "views",
        "async (value) => (await it.viewsOf(value))[0].read()",
        [encoded(b'{"b":12345678901234567890.10,"2":1,"1":2}')],
    )
    assert shown == '{\n  "b": 12345678901234567890.10,\n  "2": 1,\n  "1": 2\n}'


def test_kubernetes_objects_are_decoded_as_in_sql(page: Page) -> None:
    stored = [
        (record.value, record.revision)
        for record in recorded()
        if record.value and record.value[:3] == b"k8s"
    ]
    stored += [(value, 0) for value in (*(value for value, _ in CASES.values()), nested(100), *NOT_OBJECTS)]
    read = "async (pair) => (await it.viewsOf(...pair)).map((view) => [view.name, view.read()])"
    shown = call(page, "views", read, [(encoded(value), revision) for value, revision in stored])
    for pair, views in zip(stored, map(dict, shown), strict=True):
        if expected := object_json(*pair):
            whole = json.loads(expected)
            assert json.loads(views["JSON"]) == whole
            whole.get("metadata", {}).pop("managedFields", None)
            assert yaml.safe_load(views["Kubernetes"]) == whole
        else:
            assert "Kubernetes" not in views


def test_a_large_comparison_shows_its_beginning_and_every_change_in_a_long_line(page: Page) -> None:
    many = ["\n".join(f"{word} {number}" for number in range(20_000)) for word in ("old", "new")]
    long = ["x" * 50_000 + word + "y" * 50_000 for word in ("old", "new")]
    shown = call(
        page,
        "comparison",
        "async ([old, now]) => (await it.showDifference(old, now, [])).innerText",
        [many, long],
    )
    assert shown[0].endswith("18,000 more lines")
    assert "new 1999" in shown[0]
    for word in ("old", "new"):
        assert f"…{'x' * 500}{word}{'y' * 500}…" in shown[1]


def test_numbers_have_their_units(page: Page) -> None:
    assert call(page, "format", "(value) => it.bytes(value)", [0, 999, 1024, 1500000, 3 * 2**40]) == [
        *("0 B", "999 B", "1 KiB", "1.43 MiB", "3 TiB")
    ]
    assert call(
        page, "format", "(value) => it.duration(value)", [0.00034, 0.34, 1.234, 60, 320, 7440, 1e6]
    ) == [*("340 µs", "340 ms", "1.23 s", "1 min", "5 min 20 s", "2 h 4 min", "11 d 13 h")]

"""For every option, the advice for a mistyped value works literally and adds nothing that was not meant."""

from __future__ import annotations

import ast
import random
import re
from collections.abc import Iterator

import pytest

from etcray.config import history_options
from etcray.config.option_table import OPTIONS
from etcray.config.option_types import Option
from etcray.errors import OptionsError
from tests.config.test_merge import NEW, applied

STEPS_MAX = 6
"""A value has up to three items, and each may need two corrections."""
FORMS = ["{}"] * 6 + ['"{}"', "'{}'", "[{}]", "-{}", "- {}", "{}*", "^{}.*", "{} # old", "{};", "${{{}}}"]
SEPARATORS = [",", ", ", " ", ";", "|", "\t", "\uff0c"]
TYPES = {row.type: row for row in OPTIONS.values()}


def item_for(row: Option, draw: random.Random) -> str:
    metavar, number = row.type.metavar or "", draw.randint(1, 99)
    name = "".join(draw.choices("abcxyz", k=3))
    prefix = draw.choice(("/{}/", "/top/{}", "{}/")).format(name)
    by_metavar = {
        r"^\[": metavar.strip("[]").split("|"),
        "^PREFIX=": [f"{prefix}={number}M", f"{prefix}={number}M", prefix],
        "^PREFIX": [prefix],
        "DURATION|SECONDS": [f"{number}{unit}" for unit in ("s", "M", " months", "y", "y6M", ".5mo", "")],
        "BYTES|^N$": [f"{number}{unit}" for unit in ("", "G", " gigs", ",000", ".5")],
        "HOST|URL": [f"{name}:{number}", f"http://{name}:{number}", f"[::1]:{number}"],
        "": [name, f"/{name}", f"{name}={number}", f"{number}-{number + 5}", "true", ""],
    }
    return draw.choice(next(items for pattern, items in by_metavar.items() if re.search(pattern, metavar)))


def refusal_of(row: Option, text: str) -> str:
    try:
        row.read(text)
    except OptionsError as error:
        return str(error)
    return ""


def corrections(text: str, refusal: str) -> Iterator[str]:
    """The whole value after each piece of advice."""
    part = re.search(r"instead of ('.*?'|\".*?\"), (write|give)", refusal)
    for advised in re.findall(r"(?:write|, or) '(.*?)'", refusal):
        yield text.replace(ast.literal_eval(part[1]), advised, 1) if part else advised


def examples(refusal: str) -> list[str]:
    found = re.search(r"such as (.*?)(, not |, or a |\. If |$)", refusal)
    return re.split(", | or ", found[1]) if found else []


def accepted_after_advice(row: Option, text: str, steps: int = 0) -> Iterator[str]:
    """Advice may lead to the next mistake of a value, but what it has replaced must be right."""
    if not (refusal := refusal_of(row, text)):
        yield text
    assert steps <= STEPS_MAX, (text, refusal)
    value = {"PREFIX=SIZE": "=1M", "PREFIX=AGE": "=1d"}.get(row.type.metavar, "")
    for example in examples(refusal):
        size = "" if "=" in example else value
        whole = f"/a/={example}" if size and re.search("not a (size|duration)", refusal) else example + size
        assert not refusal_of(row, whole), refusal
    for advised in re.findall(r"(?:write|, or) '(.*?)'", refusal):
        assert advised, (text, refusal)
        assert not refusal_of(row, advised + value), (text, refusal)
    for corrected in corrections(text, refusal):
        yield from accepted_after_advice(row, corrected, steps + 1)


@pytest.mark.slow
@pytest.mark.parametrize("row", TYPES.values(), ids=lambda row: row.name)
def test_advice_can_be_followed_and_is_never_broader(row: Option) -> None:
    draw = random.Random(row.name)
    for _ in range(150):
        items = [item_for(row, draw) for _ in range(draw.choice((1, 1, 2, 3)))]
        text = draw.choice(SEPARATORS).join(draw.choice(FORMS).format(item) for item in items)
        for result in set(accepted_after_advice(row, text)) - {text}:
            if row.type.metavar.startswith("PREFIX"):
                for stored in row.type.merge((), row.read(result)):
                    prefix = stored if isinstance(stored, str) else stored[0]
                    assert any(item.partition("=")[0] in prefix for item in items), (text, result)
            elif row.type.metavar.endswith(",..."):
                assert all(any(item in name for item in items) for name in result.split(",")), (text, result)


@pytest.mark.parametrize("pair", [("history-redact", "-secrets/"), ("quota-prefix", "-secrets/=1M")])
def test_a_yaml_item_without_its_space_gets_a_warning(pair: tuple[str, str]) -> None:
    (warning,) = history_options.notes(applied(NEW, pair))
    assert "begin with '-secrets/'" in warning

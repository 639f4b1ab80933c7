"""A plot draws what the rows say. The tests read it as a person does: each point against the axes' labels."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from tests.addons.console.browser import Browser, Page
from tests.gateway.metrics.served_cluster import ServedCluster

pytestmark = pytest.mark.long(part="console")

ZONE = ZoneInfo("America/Los_Angeles")
SECONDS = {"ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86400}
PIXEL_ERROR = 0.25
DRAW = """async ([query, choices, width]) => {
  const { sql } = await import("./console/shared/calls.js");
  const { makePlot } = await import("./console/areas/sql/plot.js");
  const plot = makePlot(await sql(query));
  plot.querySelectorAll("select").forEach((select, at) => {
    select.value = [...select.options].find((one) => one.text === choices[at])?.value ?? select.value;
    select.dispatchEvent(new Event("change"));
  });
  plot.style.width = `${width}px`;
  document.body.replaceChildren(plot);
  const all = (selector) => [...plot.querySelectorAll(selector)];
  for (let frame = 0; frame < 60 && all(".chart").length > all("svg").length; frame++) {
    await new Promise(requestAnimationFrame);
  }
  const ticks = (axis) => all(`text.${axis}`).map((text) => {
    const { x, width } = text.getBBox();
    const pixel = Number(text.previousSibling.getAttribute(`${axis}1`));
    return { label: text.textContent, pixel, left: x, right: x + width };
  });
  const lines = all("polyline").map((line, at) => ({
    name: all(".legend li")[at]?.textContent,
    points: [...line.points].map(({ x, y }) => [x, y]),
    rings: all(`.ring.series-${at}`).map(({ cx, cy }) => [cx.baseVal.value, cy.baseVal.value]),
  }));
  const bars = all(".bars li").map((row) => [
    row.firstChild.textContent, row.lastChild.textContent, row.querySelector(".bar")?.offsetWidth,
  ]);
  return { caption: all(".caption")[0].textContent, x: ticks("x"), y: ticks("y"), lines, bars };
}"""


@pytest.fixture(scope="module")
def page(browser: Browser, cluster: ServedCluster) -> Iterator[Page]:
    page = browser.open(f"http://{cluster.address}/#/experiments", ZONE.key)
    page.wait_for_text("Open experiment reports")
    yield page
    page.close()
    assert not page.errors


def draw(page: Page, query: str, *choices: str, width: int = 900) -> Any:
    """The labels must differ, and be whole and apart."""
    drawn = page.run(f"({DRAW})({json.dumps([query, choices, width])})")
    for ticks in (drawn["x"], drawn["y"]):
        assert len({tick["label"] for tick in ticks}) == len(ticks), ticks
        assert all(tick["left"] > -1 and tick["right"] < width + 1 for tick in ticks), ticks
    assert all(one["right"] < other["left"] for one, other in pairwise(drawn["x"])), drawn["x"]
    return drawn


def table(rows: list[tuple[Any, ...]], x_type: str = "DOUBLE") -> str:
    cells = (", ".join("NULL" if cell is None else f"'{cell}'" for cell in row) for row in rows)
    return f"SELECT x::{x_type} AS x, y::DOUBLE AS y FROM (VALUES ({'), ('.join(cells)})) t(x, y)"


def value_of(text: str, x_type: str = "DOUBLE") -> float:
    """A time is in seconds."""
    if x_type == "DOUBLE":
        return float(text.replace(",", ""))
    time = datetime.fromisoformat(text)
    return time.replace(tzinfo=time.tzinfo or (ZONE if x_type == "TIMESTAMPTZ" else UTC)).timestamp()


def assert_at(ticks: Any, pixels: list[float], values: list[float], x_type: str = "DOUBLE") -> None:
    """The outer labels define the scale, and the other labels and all values must lie on it."""
    marks = [(tick["pixel"], value_of(tick["label"], x_type)) for tick in ticks]
    (start, low), (end, high) = marks[0], marks[-1]
    assert len(marks) > 1 or set(values) == {low}, ticks
    for pixel, value in [*marks, *zip(pixels, values, strict=True)]:
        share = (value / 2 - low / 2) / (high / 2 - low / 2) if high != low else 0
        assert pixel == pytest.approx(start + share * (end - start), abs=PIXEL_ERROR), (value, ticks)


def check_line(page: Page, rows: list[tuple[Any, ...]], x_type: str = "DOUBLE", width: int = 900) -> None:
    drawn = draw(page, table(rows, x_type), "x", "y", width=width)
    usable = [
        (value_of(str(x), x_type), y) for x, y in rows if None not in (x, y) and y not in ("nan", "inf")
    ]
    usable.sort(key=lambda row: row[0])
    (line,) = drawn["lines"]
    assert_at(drawn["x"], [x for x, _ in line["points"]], [x for x, _ in usable], x_type)
    assert_at(drawn["y"], [y for _, y in line["points"]], [y for _, y in usable])
    missing = len(rows) - len(usable)
    assert re.findall(r"Not drawn: (\d+) row", drawn["caption"]) == ([str(missing)] if missing else [])


def test_numbers_of_any_magnitude_are_where_the_labels_say(page: Page) -> None:
    chance = random.Random(1)
    powers = [-290, -30, -7, -5, -2, 0, 3, 6, 9, 13, 15, 18, 40, 300]

    def column(power: int) -> list[float]:
        low, high = chance.choice([(0, 1), (-1, 1), (-9, -2), (1, 1.00001), (3, 3)])
        return [chance.uniform(low, high) * 10.0**power for _ in range(8)]

    for power in powers * 2:
        rows = list(zip(column(chance.choice(powers)), column(power), strict=True))
        check_line(page, rows, width=chance.choice([500, 1200]))
    check_line(page, [(at, (at + 1) * 2_500_000) for at in range(6)], width=320)
    check_line(page, [(1_700_000_000_000_000 + at, 0) for at in range(6)])
    check_line(page, [(-1.7e308, 1.7e308), (0, 0), (1.7e308, -1.7e308)])
    check_line(page, [(1, 1), (None, 2), (3, None), (4, "nan"), (5, "inf"), (6, -3)])
    assert draw(page, table([(1, None)]), "x", "y")["caption"].startswith("Not drawn: 1 row")


def test_times_of_any_span_are_where_the_labels_say(page: Page) -> None:
    """The browser's zone skips the hour in which the timestamps begin."""
    chance = random.Random(2)
    for x_type, start in (("TIMESTAMPTZ", "2021-03-14 09:59:59Z"), ("TIMESTAMP", "2021-03-14 02:30:00")):
        for span in (0, 40, 3000, 10**5, 10**7, 10**8, 10**10, 10**12):
            steps = [timedelta(milliseconds=chance.randint(0, span)) for _ in range(8)]
            check_line(
                page, [(datetime.fromisoformat(start) + step, chance.random()) for step in steps], x_type
            )
    for span in (0, 1, 9, 400, 40_000):
        days = [datetime(1969, 12, 30).date() + timedelta(days) for days in (0, span // 2, span)]
        check_line(page, [(day, chance.random()) for day in days], "DATE", 400)


def check_bins(page: Page, groups: dict[str, list[Any]], x_type: str) -> dict[str, list[int]]:
    """Return the counts that each line joins."""
    parts = (
        f"SELECT unnest({[str(x) for x in xs]})::{x_type} AS x, '{name}' AS name"
        for name, xs in groups.items()
    )
    drawn = draw(page, " UNION ALL ".join(parts), "x", "count of rows", "name")
    size, unit = re.findall(r"^Rows per (\S+) ?(\w*) of x", drawn["caption"])[0]
    width = value_of(size) * SECONDS.get(unit, 1)
    values = {name: [value_of(str(x), x_type) for x in xs] for name, xs in groups.items()}
    origin = value_of(f"{min(map(min, groups.values()))}"[:10], x_type) if unit else 0
    places = {
        name: [int((x - origin) / width + 1e-5 + 1e6) - 10**6 for x in xs] for name, xs in values.items()
    }
    bins = range(min(map(min, places.values())), max(map(max, places.values())) + 1)
    joined = {}
    assert len(drawn["lines"]) == len(groups)
    for line in drawn["lines"]:
        points = sorted(line["points"] + line["rings"])
        counts = [places[line["name"]].count(place) for place in bins]
        assert_at(drawn["x"], [x for x, _ in points], [origin + place * width for place in bins], x_type)
        assert_at(drawn["y"], [y for _, y in points], counts)
        assert all(ring in (points[0], points[-1]) for ring in line["rings"])
        assert bool(line["rings"]) == ("partial bin" in drawn["caption"])
        joined[line["name"]] = [one for one, at in zip(counts, points, strict=True) if at in line["points"]]
    return joined


def test_lines_count_rows_in_the_same_bins(page: Page) -> None:
    chance = random.Random(3)
    for power in (-200, -6, -1, 0, 4, 12, 200):
        ranges = {"wide": (-3, 8), "narrow": (1, 2)}
        groups = {
            name: [chance.uniform(*ends) * 10.0**power for _ in range(60)] for name, ends in ranges.items()
        }
        check_bins(page, groups, "DOUBLE")
    days = [datetime(2021, 1, 1).date() + timedelta(chance.randrange(400)) for _ in range(80)]
    check_bins(page, {"some": days[:60], "others": days[60:]}, "DATE")


def test_a_steady_rate_is_level_to_its_end_and_five_times_the_rate_is_five_times_as_high(page: Page) -> None:
    chance = random.Random(4)
    for _ in range(3):
        start = datetime(2021, 6, 1, 20, tzinfo=UTC).astimezone(ZONE) + timedelta(
            seconds=chance.randrange(999) / 100
        )
        slow = [start + timedelta(seconds=at / 10) for at in range(300)]
        fast = [start + timedelta(seconds=10 + at / 50) for at in range(150)]
        joined = check_bins(page, {"slow": slow, "fast": fast}, "TIMESTAMPTZ")
        assert set(joined["slow"]) == {max(joined["fast"]) / 5}
    for rows, divisor in ((6, 1), (100, 1), (101, 1), (333, 1), (30, 10)):
        joined = check_bins(page, {"all": [at / divisor for at in range(rows)], "one": [0]}, "DOUBLE")
        assert len(set(joined["all"])) == 1


def test_a_plot_shrinks_with_its_place(page: Page) -> None:
    draw(page, table([(0, 0), (1, 1)]), "x", "y")
    page.run("document.querySelector('.plot').style.width = '320px'")
    page.wait("document.querySelector('.chart svg').clientWidth === 320")


def test_bars_say_what_was_added_up(page: Page) -> None:
    chance = random.Random(5)
    for power in (-40, -3, 0, 7, 14, 40):
        rows = [(name, chance.uniform(-1, 2) * 10.0**power) for name in ("a", "a", "a", "b", "c")]
        sums = {"a (sum of 3 rows)": sum(y for _, y in rows[:3]), **dict(rows[3:])}
        drawn = draw(page, table(rows, "VARCHAR"))
        assert "Rows with the same x are added up" in drawn["caption"]
        assert {name: value_of(text) for name, text, _ in drawn["bars"]} == pytest.approx(
            sums, rel=1e-5, abs=0
        )
        unit = max(pixels for *_, pixels in drawn["bars"]) / max(map(abs, sums.values()))
        assert all(abs(pixels - abs(sums[name]) * unit) < 2 for name, _, pixels in drawn["bars"])
    drawn = draw(page, table([("NULL", 2), (None, 1)], "VARCHAR"))
    assert (drawn["caption"], [text for _, text, _ in drawn["bars"]]) == ("y by x.", ["2", "1"])

"""The Time page draws writes to scale, and keeps every version in sight."""

import re

import pytest

from etcray import Client

pytestmark = pytest.mark.long(part="console")

BARS = """[...document.querySelectorAll('.writes [title*=writes]')].map(
    (bar) => [bar.title, bar.firstChild.getBoundingClientRect().height])"""


def test_the_bars_of_writes_are_proportional_and_a_version_takes_few_lines(page, cluster):
    with Client(cluster.address) as client:
        client.put("/long", "\n".join(f"line {number}" for number in range(3_000)))
        client.put("/long", "short")
        client.dict("/burst/").set_many(dict.fromkeys(map(str, range(9)), 1))
        client.dict("/burst/").set_many(dict.fromkeys(map(str, range(54)), 2))
    page.go("about:blank")
    page.go(f"{page.address}#/time?key=/long")
    page.wait_for_text("Restore", ".versions")

    bars = page.wait(f"{BARS}.some(([, height]) => height) && {BARS}")
    drawn = [(int(re.match(r"(\d+) writes in the [\d.]+ s", title)[1]), height) for title, height in bars]
    most, tallest = max(drawn)
    for writes, height in drawn:
        assert height == pytest.approx(writes and max(2, tallest * writes / most), abs=0.5)

    for width in (1_300, 800):
        page.resize(width, 800)
        assert page.run(
            "(list => list.scrollHeight <= list.clientHeight)(document.querySelector('.version-list'))"
        )

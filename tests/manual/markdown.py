"""Reading and writing the Markdown that the manual uses."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "actors" / "docs"

FENCE = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
_CODE = re.compile(r"(`[^`]*`)")


def pages():
    folders = ("actors", "storage", "benchmarks", "tests")
    return [ROOT / "README.md", *sorted(path for top in folders for path in (ROOT / top).rglob("*.md"))]


def blocks(page, language):
    """The fenced code blocks of that language."""
    return [code for kind, code in FENCE.findall(page.read_text()) if kind == language]


def prose(page):
    return FENCE.sub("", page.read_text())


def links(page):
    """The targets of links and images, except those to other sites."""
    found = re.findall(r"\]\(([^)\s]+)\)", _CODE.sub("", prose(page)))
    return [target for target in found if "://" not in target]


def anchor(heading):
    """As GitHub derives it."""
    return re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", "-")


def anchors(page):
    counts = Counter(anchor(heading) for heading in re.findall(r"^#+ (.*)", prose(page), re.MULTILINE))
    return {f"{name}-{repeat}" if repeat else name for name in counts for repeat in range(counts[name])}


def line(text):
    """On one line, with the characters escaped that Markdown would interpret outside of code."""
    parts = _CODE.split(" ".join(text.split()))
    return "".join(part if part[:1] == "`" else re.sub(r"([*<$])", r"\\\1", part) for part in parts)


def code(*texts):
    return ", ".join(f"`{text}`" for text in texts)


def table(headings, rows):
    cells = [headings, ["---"] * len(headings), *rows]
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in cells)

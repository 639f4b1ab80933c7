"""The code blocks of the pages, and which test runs each.

A test anywhere under tests/ takes a block with `example` or `examples`. Their arguments must be literals,
because `callers` reads them from the source without running anything.
"""

import ast
import textwrap
from collections import defaultdict
from typing import NamedTuple

from tests.manual.markdown import DOCS, FENCE, ROOT, pages

OUTPUT_LANGUAGES = ("text",)
"""Blocks that show output or a diagram. All others must be used by a test."""


class Block(NamedTuple):
    page: str
    line: int
    language: str
    code: str

    def __str__(self):
        return f"{self.page}:{self.line} ({self.language}) {self.code.strip().splitlines()[0]}"


def example(page, words):
    """The one block that contains these words.

    `page` is relative to actors/docs, or with a leading slash to the repository: "/README.md"."""
    return _containing(page, words).code


def examples(page, language):
    """All blocks in that language, for a test that runs them in a loop."""
    return [block.code for block in _in_language(page, language)]


def all_blocks():
    return [block for path in pages() for block in _blocks(path)]


def callers(folder=ROOT / "tests"):
    """For each block, the functions that take it, as FILE::NAME. Raises LookupError if a call finds none."""
    found = defaultdict(list)
    for path in sorted(folder.rglob("*.py")):
        source = path.read_text()
        if "tests.examples.blocks" not in source:
            continue
        for statement in ast.parse(source).body:
            caller = f"{path.relative_to(folder.parent)}::{getattr(statement, 'name', '')}".rstrip(":")
            for node in ast.walk(statement):
                for block in _taken_by(node, caller):
                    found[block].append(caller)
    return found


def _taken_by(node, caller):
    name = isinstance(node, ast.Call) and getattr(node.func, "id", None)
    if name not in ("example", "examples"):
        return []
    if not all(isinstance(argument, ast.Constant) for argument in node.args):
        raise LookupError(f"{caller}: the arguments of {name}() must be literals")
    arguments = [argument.value for argument in node.args]
    return [_containing(*arguments)] if name == "example" else _in_language(*arguments)


def _containing(page, words):
    found = [block for block in _blocks(_path(page)) if words in block.code]
    if len(found) != 1:
        raise LookupError(f"{len(found)} blocks of {page} contain {words!r}; exactly one must")
    return found[0]


def _in_language(page, language):
    found = [block for block in _blocks(_path(page)) if block.language == language]
    if not found:
        raise LookupError(f"{page} has no {language} block")
    return found


def _path(page):
    return ROOT / page[1:] if page.startswith("/") else DOCS / page


def _blocks(path):
    text, page = path.read_text(), str(path.relative_to(ROOT))
    return [
        Block(page, text.count("\n", 0, found.start()) + 1, found[1], textwrap.dedent(found[2]))
        for found in FENCE.finditer(text)
    ]

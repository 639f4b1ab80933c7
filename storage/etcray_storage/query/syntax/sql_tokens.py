# etcray: pure
"""Splits SQL text into tokens, by the lexical rules that PostgreSQL and DuckDB share.

It is for rewriting a statement and for recognizing session commands. Nothing is allowed because of what it
finds: the allow list checks DuckDB's own syntax tree of the text that runs.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

WORD: Final = "word"
QUOTED: Final = "quoted"
STRING: Final = "string"
NUMBER: Final = "number"
PARAMETER: Final = "parameter"
SYMBOL: Final = "symbol"

_TOKEN: Final = re.compile(
    r"""(?P<space>\s+|--[^\r\n]*)
    |(?P<comment>/\*)
    |(?P<string>[eE]'(?:[^'\\]++|\\.|'')*+'?|'(?:[^']++|'')*+'?)
    |(?P<dollar>\$(?:[^\W\d]\w*+)?\$)
    |(?P<quoted>"(?:[^"]++|"")*+"?)
    |(?P<parameter>\$\w+|\?\d*)
    |(?P<word>[^\W\d][\w$]*)
    |(?P<number>\d+(?:\.\d*)?(?:[eE][-+]?\d+)?)
    |(?P<symbol>::|.)""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_ESCAPE: Final = re.compile(r"''|\\[^0-7xuU]")
_ESCAPED: Final = {"\\b": "\b", "\\f": "\f", "\\n": "\n", "\\r": "\r", "\\t": "\t"}
_OPENING: Final = frozenset("([{")
_CLOSING: Final = frozenset(")]}")


class Token(NamedTuple):
    kind: str
    text: str
    start: int
    depth: int
    """The number of brackets around it. A bracket itself counts as outside."""

    @property
    def end(self) -> int:
        return self.start + len(self.text)

    @property
    def word(self) -> str:
        """In lower case if it is a keyword or an unquoted name, else as written."""
        return self.text.lower() if self.kind == WORD else self.text

    @property
    def value(self) -> str:
        """A name or a string without its quotes. Numeric escapes in E'...' are left as they are."""
        if self.kind == QUOTED:
            return self.text[1:-1].replace('""', '"')
        if self.kind == STRING and self.text[0] == "$":
            tag = self.text[: self.text.index("$", 1) + 1]
            return self.text.removeprefix(tag).removesuffix(tag)
        if self.kind == STRING and self.text[0] == "'":
            return self.text[1:-1].replace("''", "'")
        if self.kind == STRING:
            return _ESCAPE.sub(lambda found: _ESCAPED.get(found[0], found[0][1]), self.text[2:-1])
        return self.word


Edit = tuple[int, int, str]
"""Replaces the text from the first position up to the second."""


def tokenize(sql: str) -> list[Token]:
    """White space and comments are left out. An unterminated string or comment extends to the end."""
    tokens: list[Token] = []
    position = depth = 0
    while match := _TOKEN.match(sql, position):
        kind, start, position = match.lastgroup or SYMBOL, match.start(), match.end()
        if kind == "space":
            continue
        if kind == "comment":
            if (end := _comment_end(sql, position)) is not None:
                position = end
                continue
            kind, position = SYMBOL, len(sql)
        elif kind == "dollar":
            closing = sql.find(match[0], position)
            kind, position = STRING, len(sql) if closing < 0 else closing + len(match[0])
        text = sql[start:position]
        depth -= text in _CLOSING
        tokens.append(Token(kind, text, start, depth))
        depth += text in _OPENING
    return tokens


def _comment_end(sql: str, position: int) -> int | None:
    """Comments nest."""
    level = 1
    for mark in _COMMENT_MARK.finditer(sql, position):
        level += 1 if mark[0] == "/*" else -1
        if not level:
            return mark.end()
    return None


def closing_of(tokens: Sequence[Token], opening: int) -> int:
    """The index of the bracket that closes the one at this index, or of the last token."""
    depth = tokens[opening].depth
    inside = range(opening + 1, len(tokens))
    return next((index for index in inside if tokens[index].depth <= depth), len(tokens) - 1)


def edited(sql: str, edits: Iterable[Edit]) -> str:
    """Apply the edits to the text. An edit that begins inside an earlier one is dropped."""
    pieces, position = [], 0
    for start, end, text in sorted(edits, key=lambda edit: edit[0]):
        if start >= position:
            pieces += [sql[position:start], text]
            position = end
    return "".join(pieces) + sql[position:]


def literal(text: str) -> str:
    """The text as a string in SQL."""
    return "'" + text.replace("'", "''") + "'"

"""Prometheus' text format, as far as a test needs it."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

_SAMPLE = re.compile(r"([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{(.*)\})? (\S+)")
_LABEL = re.compile(r'([a-zA-Z_]\w*)="((?:[^"\\]|\\.)*)"(?:,|$)')

Labels = tuple[tuple[str, str], ...]


@dataclass
class Family:
    """One metric."""

    kind: str
    samples: dict[tuple[str, Labels], float] = field(default_factory=dict)

    def value(self, **labels: str) -> float:
        """Of the only sample with these labels."""
        (found,) = self.values(**labels)
        return found

    def values(self, **labels: str) -> list[float]:
        return [value for (_, has), value in self.samples.items() if labels.items() <= dict(has).items()]

    @property
    def label_names(self) -> set[str]:
        return {name for _, labels in self.samples for name, _ in labels}

    @property
    def bounds(self) -> set[float]:
        return {float(value) for _, labels in self.samples for name, value in labels if name == "le"}


def read_page(text: str) -> dict[str, Family]:
    """Refuses what Prometheus would refuse, and families in pieces, which it would take."""
    assert text.endswith("\n")
    families: dict[str, Family] = {}
    current = ""
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            _, _, current, kind = line.split(" ")
            assert current not in families, f"{current} comes twice"
            families[current] = Family(kind)
        elif not line.startswith("#"):
            match = _SAMPLE.fullmatch(line)
            assert match, line
            name, inner, value = match.groups()
            ends = ("_bucket", "_sum", "_count") if families[current].kind in ("histogram", "summary") else ()
            assert name in (current, *(current + end for end in ends)), f"{name} under {current}"
            labels = tuple(_LABEL.findall(inner or ""))
            assert _LABEL.sub("", inner or "") == "", line
            sample = (name, labels)
            assert sample not in families[current].samples, f"{sample} comes twice"
            families[current].samples[sample] = float(value)
    return families

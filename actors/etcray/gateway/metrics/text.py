"""Prometheus' text format, version 0.0.4."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from etcray.protocol.counts import Durations
from etcray.support.process_usage import ProcessUsage

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_ESCAPES: Final = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n"})


def labels(**values: str) -> str:
    """Format labels as they appear between the braces."""
    return ",".join([f'{name}="{value.translate(_ESCAPES)}"' for name, value in values.items()])


class Page:
    """A metrics page under construction. Each name may be added only once."""

    def __init__(self) -> None:
        self._lines: list[str] = []

    def encode(self) -> bytes:
        return "\n".join([*self._lines, ""]).encode()

    def gauge(self, name: str, about: str, value: float, **labelled: str) -> None:
        self.gauges(name, about, [(labels(**labelled), value)])

    def gauges(self, name: str, about: str, values: Iterable[tuple[str, float]]) -> None:
        self._add("gauge", name, about, values)

    def counter(self, name: str, about: str, value: float) -> None:
        self.counters(name, about, [("", value)])

    def counters(self, name: str, about: str, values: Iterable[tuple[str, float]]) -> None:
        self._add("counter", name, about, values)

    def _add(self, kind: str, name: str, about: str, values: Iterable[tuple[str, float]]) -> None:
        self._head(kind, name, about)
        self._lines += [
            f"{name}{{{inner}}} {value}" if inner else f"{name} {value}" for inner, value in values
        ]

    def _head(self, kind: str, name: str, about: str) -> None:
        self._lines += (f"# HELP {name} {about}", f"# TYPE {name} {kind}")

    def histograms(self, name: str, about: str, values: Iterable[tuple[str, Durations]]) -> None:
        self._head("histogram", name, about)
        for inner, found in values:
            before = f"{inner}," if inner else ""
            braced = f"{{{inner}}}" if inner else ""
            total = 0
            for power, count in enumerate(found.counts[:-1]):
                total += count
                self._lines.append(f'{name}_bucket{{{before}le="{found.first * 2**power}"}} {total}')
            total += found.counts[-1]
            self._lines += (
                f'{name}_bucket{{{before}le="+Inf"}} {total}',
                f"{name}_sum{braced} {found.seconds}",
                f"{name}_count{braced} {total}",
            )

    def process(self, used: ProcessUsage) -> None:
        """Add the standard process metrics."""
        self.counter("process_cpu_seconds_total", "User and system CPU time, in seconds.", used.cpu_seconds)
        self.gauge("process_resident_memory_bytes", "Resident memory, in bytes.", used.resident_bytes)
        self.gauge("process_virtual_memory_bytes", "Virtual memory, in bytes.", used.virtual_bytes)
        self.gauge("process_start_time_seconds", "Start time of the process, in Unix time.", used.started_at)
        self.gauge("process_open_fds", "Open file descriptors.", used.open_files)
        self.gauge("process_max_fds", "Limit on open file descriptors.", used.open_files_max)

# etcray: pure
"""Which revisions have a wrong time, and so at which times the state is not known.

A revision has the time of its leader's clock, which may be wrong. A wrong clock leaves two marks in the times
of the revisions: a *step* back, and a *pause* that is at least as long. If the clock was ahead, the pause
comes before the step; if it was behind, after it. The revisions between the two are *suspect*. If there is
such a pause on each side, both sides are suspect. If there is none, all revisions before the step are.

The reader's clock counts as the time of one more revision, which is never suspect. That finds a clock that is
still wrong, and the stopped clock of a cluster below the version `CLOCK_STEPS`.

Every lookup dates a suspect revision like the next trusted one, so the times that it sees never decrease. It
fails or warns between the trusted neighbours, and at the times that the suspect revisions claim.

A copy of another cluster dates a revision by its arrival. One that is *late* may have been committed at any
time since the last one that was not. Such times are in the right order, so no lookup changes them.

Nothing is stored: all of this follows from the rows, in histories, backups and exports of any release. So an
error that is shorter than the pauses between writes may leave no step, or be matched with the wrong pause.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby, pairwise
from typing import Final, NamedTuple

import msgspec

from etcray_storage.lineage import ALL_REVISIONS, NO_TIME_MS, Ancestor, Lineage, UnknownTime

CLOCK_SKEW_MS: Final = 5_000
"""Clocks that differ by no more than this count as equal."""
DAY_MS: Final = 86_400_000
PAUSE_MS_MAX: Final = 3_653 * DAY_MS
"""A pause of more than ten years means that the clock was not set before it, as after a boot in 1970."""
SUSPECTS_MAX: Final = 64
"""The most ranges of suspect revisions. The oldest ones are joined, with the revisions between them."""
LATE_MAX: Final = 256
"""The most ranges of late revisions. The oldest ones are joined, with the revisions between them."""
CLAIMS_MAX: Final = 8
"""The most spans of time in `Suspect.claims`."""


class Stretch(NamedTuple):
    """Consecutive revisions whose times do not decrease, without one of the long pauses."""

    first: int
    last: int
    first_ms: int
    last_ms: int
    is_late: bool = False


class Late(NamedTuple):
    """Consecutive revisions that were committed after `after_ms`, and had all arrived at `before_ms`."""

    first: int
    last: int
    after_ms: int
    before_ms: int


class Suspect(NamedTuple):
    """Consecutive revisions that were written at unknown times after `after_ms` and before `before_ms`."""

    first: int
    last: int
    after_ms: int
    before_ms: int
    claims: tuple[tuple[int, int], ...]
    """The spans of time that the revisions' own timestamps cover, both ends included."""

    @property
    def reason(self) -> str:
        which = (
            f"revisions {self.first} to {self.last}" if self.first < self.last else f"revision {self.last}"
        )
        return f"a clock may have been wrong at {which}"

    @property
    def unknown_times(self) -> list[UnknownTime]:
        spans = [(self.after_ms, self.before_ms), *((first - 1, last + 1) for first, last in self.claims)]
        return [UnknownTime(after_ms, before_ms, self.reason) for after_ms, before_ms in spans]


class Timeline(msgspec.Struct, frozen=True):
    """What a lookup by time has to know besides the rows."""

    suspects: tuple[Suspect, ...] = ()
    """They are in order and do not overlap."""
    restores: tuple[UnknownTime, ...] = ()
    """The spans between a restored point and its restore."""
    late: tuple[Late, ...] = ()
    """They are in order and do not overlap."""
    newest_ms: int = -NO_TIME_MS
    """The newest time that is neither suspect nor late. The history has what was committed before it."""

    @property
    def unknown_times(self) -> list[UnknownTime]:
        return [*(span for one in self.suspects for span in one.unknown_times), *self.restores]

    def suspect_at(self, time_ms: int) -> Suspect | None:
        """The revisions because of which the state at this time is not known."""
        spans = ((one, span) for one in self.suspects for span in one.unknown_times)
        return next((one for one, span in spans if span.after_ms < time_ms < span.before_ms), None)

    def suspect_of(self, revision: int) -> Suspect | None:
        return next((one for one in self.suspects if one.first <= revision <= one.last), None)

    def dated(self, stretch: Stretch) -> Stretch:
        """Return the stretch with the times that lookups use."""
        suspect = self.suspect_of(stretch.last)
        return stretch._replace(first_ms=suspect.before_ms, last_ms=suspect.before_ms) if suspect else stretch


def timeline_of(stretches: Sequence[Stretch], now_ms: int, ancestors: Iterable[Ancestor] = ()) -> Timeline:
    """`stretches` must be all stretches of a history, in order."""
    end = Stretch(ALL_REVISIONS, ALL_REVISIONS, now_ms + CLOCK_SKEW_MS, now_ms + CLOCK_SKEW_MS)
    trusted = _trusted([*stretches, end])
    suspects = tuple(_suspects([*stretches, end], set(trusted)))
    newest_ms = max((one.last_ms for one in trusted[:-1] if not one.is_late), default=-NO_TIME_MS)
    late = _late(map(Timeline(suspects).dated, stretches))
    return Timeline(suspects, _restores(ancestors, trusted), late, newest_ms)


def _late(stretches: Iterable[Stretch]) -> tuple[Late, ...]:
    found: list[Late] = []
    after_ms = -NO_TIME_MS
    for is_late, group in groupby(stretches, lambda one: one.is_late):
        same = list(group)
        if is_late:
            found.append(Late(same[0].first, same[-1].last, after_ms, same[-1].last_ms))
        after_ms = same[-1].last_ms
    if (excess := len(found) - LATE_MAX) > 0:
        found[: excess + 1] = [found[excess]._replace(first=found[0].first, after_ms=found[0].after_ms)]
    return tuple(found)


def _trusted(stretches: list[Stretch]) -> list[Stretch]:
    """Remove the stretches that a wrong clock has dated, until no step back is left.

    A step with a long enough pause on only one side is resolved first, because it is clear which stretches
    are wrong. Removing them also removes that pause, which may leave only one choice for a step that had a
    pause on each side."""
    while True:
        pauses = [after.first_ms - before.last_ms for before, after in pairwise(stretches)]
        steps = [place for place in reversed(range(len(pauses))) if pauses[place] < 0]
        if not steps:
            break
        ambiguous = None
        for step in steps:
            ahead, behind = _ahead_from(stretches, pauses, step), _behind_until(stretches, pauses, step)
            wrong = slice(step + 1 if ahead is None else ahead, step + 1 if behind is None else behind)
            if (ahead is None) != (behind is None):
                break
            if ahead is not None:
                ambiguous = ambiguous or wrong
        else:
            wrong = ambiguous or _unexplained(stretches, pauses, steps[0])
        del stretches[wrong]
    unset = [place + 1 for place, pause in enumerate(pauses[:-1]) if pause > PAUSE_MS_MAX]
    return stretches[max(unset, default=0) :]


def _ahead_from(stretches: Sequence[Stretch], pauses: Sequence[int], step: int) -> int | None:
    """The place of the first stretch that is wrong if the clock before the step was ahead."""
    for place in reversed(range(step)):
        if pauses[place] >= -pauses[step] and stretches[place].last_ms <= stretches[step + 1].first_ms:
            return place + 1
    return None


def _behind_until(stretches: Sequence[Stretch], pauses: Sequence[int], step: int) -> int | None:
    """The place of the first stretch that is right again if the clock after the step was behind."""
    for place in range(step + 1, len(pauses)):
        if pauses[place] >= -pauses[step] and stretches[step].last_ms <= stretches[place + 1].first_ms:
            return place + 1
    return None


def _unexplained(stretches: Sequence[Stretch], pauses: Sequence[int], step: int) -> slice:
    """Return the wrong stretches around a step that no single pause explains.

    If the longest pause before it and the longest after it explain it together, a clock that was ahead was
    followed by one that was behind. Otherwise the history began under a wrong clock."""
    before = max(range(step), key=pauses.__getitem__, default=step)
    after = max(range(step + 1, len(pauses)), key=pauses.__getitem__, default=step)
    is_consistent = stretches[before].last_ms <= stretches[after + 1].first_ms
    if before < step < after and is_consistent and pauses[before] + pauses[after] >= -pauses[step]:
        return slice(before + 1, after + 1)
    return slice(step + 1)


def _suspects(stretches: Sequence[Stretch], trusted: set[Stretch]) -> Iterator[Suspect]:
    if len(trusted) == len(stretches):
        return
    groups = [list(group) for _, group in groupby(stretches, trusted.__contains__)]
    if groups[0][0] in trusted:
        after_ms, groups = groups[0][-1].last_ms, groups[1:]
    else:
        after_ms = -NO_TIME_MS
    if (excess := len(groups) - 2 * SUSPECTS_MAX) > 0:
        groups[: excess + 1] = [[one for group in groups[: excess + 1] for one in group]]
    for wrong, right in zip(groups[::2], groups[1::2], strict=True):
        yield Suspect(wrong[0].first, wrong[-1].last, after_ms, right[0].first_ms, _claims(wrong))
        after_ms = right[-1].last_ms


def _claims(stretches: Iterable[Stretch]) -> tuple[tuple[int, int], ...]:
    """Return the spans of time that the stretches cover. Spans less than a day apart are joined."""
    spans: list[tuple[int, int]] = []
    for first_ms, last_ms in sorted((one.first_ms, one.last_ms) for one in stretches):
        if spans and (first_ms - spans[-1][1] < DAY_MS or len(spans) == CLAIMS_MAX):
            spans[-1] = (spans[-1][0], max(spans[-1][1], last_ms))
        else:
            spans.append((first_ms, last_ms))
    return tuple(spans)


def _restores(ancestors: Iterable[Ancestor], trusted: Sequence[Stretch]) -> tuple[UnknownTime, ...]:
    """A restored point and its restore lie between the trusted revisions around them, whatever the clocks of
    the backup and of the restore said."""
    dated = []
    for one in ancestors:
        earlier = (stretch.last_ms for stretch in trusted if one.cluster_id and stretch.last <= one.revision)
        last_ms = max(earlier, default=-NO_TIME_MS)
        next_ms = next(stretch.first_ms for stretch in trusted if stretch.first > one.revision)
        known_ms = one.known_ms if last_ms <= one.known_ms <= next_ms else last_ms
        restored_ms = one.restored_ms if known_ms - CLOCK_SKEW_MS <= one.restored_ms <= next_ms else next_ms
        dated.append(msgspec.structs.replace(one, known_ms=known_ms, restored_ms=restored_ms))
    return tuple(Lineage(ancestors=tuple(dated)).unknown_times())

"""Draws the pictures that have a lane for each member: the timeline of a failover, and the messages."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from etcray.raft.events import EventKind, Role
from etcray_bench.catalog.sick import STATUS
from etcray_bench.report import drawing, lanes, timelines
from etcray_bench.report.drawing import INK, MARK
from etcray_bench.report.lanes import Window
from etcray_bench.report.raft_findings import pause_text, reason_of
from etcray_bench.results.messages import Kind
from etcray_bench.results.records import HEALED, MemberEvent, Sample, TracedMessage

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

LANE_INCHES_MAX: Final = 0.55
LANES_INCHES_MIN: Final = 1.8
LANES_INCHES_MAX: Final = 4.4
NAMED_LANES_MAX: Final = 32
"""With more lanes, only some have a name, and only leaders' bars have a text."""
BAR: Final = 0.74
"""The height of a role's bar, as a share of its lane."""
INCHES_PER_CHARACTER: Final = 0.066
LINKS_MAX: Final = 9
"""With more members, lines from voters to a lone candidate would only hide the lanes."""
ROLES: Final = {
    Role.FOLLOWER: ("C7", 0.2),
    Role.PRE_CANDIDATE: ("C4", 0.35),
    Role.CANDIDATE: ("C1", 0.5),
    Role.LEADER: ("C0", 0.55),
}
"""Each role's colour and opacity."""
MARKS: Final[dict[str, tuple[str, str, str, str]]] = {
    EventKind.PRE_CAMPAIGN: ("asks for pre-votes", ">", "none", INK),
    EventKind.CAMPAIGN: ("asks for votes", ">", "full", INK),
    EventKind.PRE_VOTE: ("grants a pre-vote", "o", "none", "C2"),
    EventKind.VOTE: ("votes", "o", "full", "C2"),
    EventKind.TRUNCATION: ("truncates its log", "d", "full", "C3"),
    EventKind.SNAPSHOT_INSTALLED: ("installs a snapshot", "s", "full", "C3"),
}
"""Each event's label, marker, fill and colour."""
REFUSAL_MARKS: Final = {
    "the candidate's log is behind": ("the candidate's log is behind", "X"),
    "the candidate has the older term": ("the candidate has the older term", "v"),
    "the leader is alive": ("the leader is alive", "*"),
    "already voted for": ("already voted for another", "P"),
    "the term has the leader": ("the term has a leader", "^"),
}
"""A refusal's label and marker, by the start of its reason. They are the same in every picture."""
GIVES_UP: Final = "|"
ROWS: Final = (-0.25, 0.0, 0.26)
CROWDED_ROWS: Final = (0.0, -0.2, 0.22)
"""Where in its lane a member has its terms, its own steps and its answers, so that they do not cover each
other."""
ARROWS: Final[dict[str, tuple[str, str, bool]]] = {
    Kind.PRE_VOTE: ("pre-vote", "C4", False),
    Kind.PRE_VOTE_RESPONSE: ("pre-vote", "C4", True),
    Kind.VOTE: ("vote", "C1", False),
    Kind.VOTE_RESPONSE: ("vote", "C1", True),
    Kind.APPEND: ("append", "C0", False),
    Kind.APPEND_RESPONSE: ("append", "C0", True),
    Kind.HEARTBEAT: ("heartbeat", "C2", False),
    Kind.SNAPSHOT: ("snapshot", "C3", False),
    Kind.TIMEOUT_NOW: ("campaign now", "C5", False),
}
"""Each message's label and colour, and whether it is a response."""
LOST_SHORT: Final = 0.3
"""A lost message ends this share of a lane before its receiver."""

Places = list[tuple[float, float]]


class Lanes:
    """Draws one sample's lanes into axes, each of which shows a window of time."""

    def __init__(self, sample: Sample) -> None:
        self.sample, self.members = sample, lanes.members_of(sample)
        self.lane = {name: place for place, name in enumerate(self.members)}
        self.spans = list(lanes.spans_of(sample))
        self.inches = min(max(LANE_INCHES_MAX * len(self.members), LANES_INCHES_MIN), LANES_INCHES_MAX)
        self.marker_points = min(7.5, max(3.0, 32 * self.inches / len(self.members)))
        self._is_crowded = len(self.members) > LINKS_MAX
        self._term_row, self._step_row, self._answer_row = CROWDED_ROWS if self._is_crowded else ROWS

    def frame(self, axes: Axes, window: Window, *, in_ms: bool) -> None:
        """Milliseconds count from the first fault, so that all pictures of a sample have the same zero."""
        from matplotlib.ticker import MaxNLocator

        if in_ms:
            faults = lanes.injected(self.sample)
            origin = faults[0].at_seconds if faults else 0.0
            ticks = MaxNLocator(max(4, round(7 * drawing.width_of(axes))), steps=[1, 2, 5, 10]).tick_values(
                1e3 * (window.begin - origin), 1e3 * (window.end - origin)
            )
            axes.set_xticks([origin + one / 1e3 for one in ticks], [f"{one:,.8g}" for one in ticks])
            axes.set_xlabel(f"ms after the fault at {origin:.3f} s" if faults else "ms after the start")
        else:
            axes.set_xlabel("seconds")
        named = self._named()
        axes.set_yticks(named, [self.members[at] for at in named], fontsize=10 if len(named) < 12 else 8)
        axes.set(xlim=window, ylim=(len(self.members) - 0.4, -0.6))
        axes.tick_params(axis="y", length=0)
        axes.grid(False, axis="y")

    def _named(self) -> list[int]:
        """Leaders are named first, then the victims of faults, then whoever leaves room for them."""
        distance = len(self.members) / NAMED_LANES_MAX
        leaders = [self.lane[one.member] for one in self.spans if one.role == Role.LEADER]
        victims = [self.lane[name] for one in self.sample.events for name in one.members]
        named: list[int] = []
        for at in (*leaders, *victims, *range(len(self.members))):
            if all(abs(at - other) >= distance for other in named):
                named.append(at)
        return sorted(named)

    def roles(self, axes: Axes, window: Window, bar: float = BAR) -> None:
        for role, (colour, alpha) in ROLES.items():
            spans = [one for one in self.spans if one.role == role and _clipped(one.when, window)]
            how = {"facecolor": colour, "alpha": alpha, "linewidth": 0, "label": role.value}
            self._bars(axes, [(one.member, one.when) for one in spans], bar, f"role-{role}", how)
        starts = [(one.when.begin, self.lane[one.member]) for one in self.spans if one.when.begin > 0]
        if starts := [(at, lane) for at, lane in starts if window.has(at)]:
            times, places = zip(*starts, strict=True)
            edges = ([one - bar / 2 for one in places], [one + bar / 2 for one in places])
            axes.vlines(times, *edges, color=INK, linewidth=0.4, alpha=0.6)

    def terms(self, axes: Axes, window: Window, inches: float, bar: float = BAR) -> None:
        """Write the term on each bar that has room. `inches` is about the width of the axes. Events are in
        the middle of a window, so a text keeps to the window's edge where it can."""
        for one in self.spans:
            seen, is_leader = _clipped(one.when, window), one.role == Role.LEADER
            if not seen or (len(self.members) > NAMED_LANES_MAX and not is_leader):
                continue
            if seen.begin <= 0:
                at, side, offset = seen.begin, "left", 4
            elif seen.end == window.end:
                at, side, offset = seen.end, "right", -4
            elif one.role in (Role.CANDIDATE, Role.LEADER) or window.begin <= 0:
                at, side, offset = (seen.begin + seen.end) / 2, "center", 0
            else:
                continue
            room = inches * seen.seconds / window.seconds / INCHES_PER_CHARACTER
            texts = [f"leader, term {one.term}"] * is_leader + [f"term {one.term}"]
            if text := next((text for text in texts if len(text) + 2 <= room), ""):
                is_thin = bar < BAR or len(self.members) > NAMED_LANES_MAX
                how: dict[str, Any] = {"ha": side, "va": "bottom" if is_thin else "center_baseline"}
                how |= {"textcoords": "offset points", "fontsize": 8 if len(self.members) < 12 else 7}
                reach = (len(text) + 2) * seen.seconds / room / (2 if side == "center" else 1)
                if self._is_crowded and self._has_step(one.member, Window(at - reach, at + reach)):
                    continue
                place = (at, self.lane[one.member] + (-bar / 2 if is_thin else self._term_row))
                axes.annotate(text, place, (offset, 0), annotation_clip=False, **how).set_in_layout(False)

    def _has_step(self, member: str, window: Window) -> bool:
        return any(
            one.member == member and one.event in MARKS and window.has(one.at_seconds)
            for one in self.sample.raft_events
        )

    def _bars(
        self, axes: Axes, found: Sequence[tuple[str, Window]], bar: float, gid: str, how: dict[str, Any]
    ) -> None:
        from matplotlib.collections import PolyCollection

        boxes = [
            [
                (at, self.lane[member] + side * bar / 2)
                for at, side in zip((*when, *when[::-1]), (-1, -1, 1, 1), strict=True)
            ]
            for member, when in found
        ]
        if boxes:
            axes.add_collection(PolyCollection(boxes, gid=gid, **how), autolim=False)

    def faults(self, axes: Axes, window: Window, bar: float = BAR) -> None:
        outages = [one for one in lanes.outages_of(self.sample) if _clipped(one.when, window)]
        for name in dict.fromkeys(one.fault for one in outages):
            how = {"facecolor": "none", "edgecolor": MARK, "hatch": "////", "linewidth": 0.8, "alpha": 0.7}
            found = [(one.member, one.when) for one in outages if one.fault == name]
            self._bars(axes, found, bar, "outage", how | {"label": f"fault: {name}"})
        mark_faults(axes, self.sample, window)

    def events(self, axes: Axes, window: Window, *, with_answers: bool) -> None:
        found = [one for one in self.sample.raft_events if window.has(one.at_seconds)]
        groups: dict[tuple[str, str, str, str], Places] = defaultdict(list)
        for one in found:
            is_own_vote = one.event == EventKind.VOTE and one.peer == one.member
            is_left_out = is_own_vote or (one.event in lanes.ANSWERS and not with_answers)
            if not is_left_out and (mark := self._mark(one)):
                row = self._answer_row if one.event in lanes.ANSWERS else self._step_row
                groups[mark].append((one.at_seconds, self.lane[one.member] + row))
        self._mark_giving_up(axes, window)
        for (label, marker, fill, colour), places in groups.items():
            how: dict[str, Any] = {"color": colour, "fillstyle": fill, "markersize": self.marker_points}
            how |= {"linestyle": "", "marker": marker, "markeredgewidth": 0.9, "zorder": 4}
            axes.plot(*zip(*places, strict=True), label=label, **how)
        if with_answers:
            self._link(axes, [one for one in found if one.event in lanes.ANSWERS and one.peer in self.lane])

    def _mark(self, event: MemberEvent) -> tuple[str, str, str, str] | None:
        if event.event not in lanes.REFUSALS:
            return MARKS.get(event.event)
        known = (mark for start, mark in REFUSAL_MARKS.items() if event.reason.startswith(start))
        label, marker = next(known, ("another reason", "h"))
        return f"refuses: {label}", marker, "full", "C6"

    def _mark_giving_up(self, axes: Axes, window: Window) -> None:
        every = lanes.giving_up(self.sample)
        if found := [one for one in every if window.has(one.at_seconds)]:
            label = "gives up the leader:\n" + ", or\n".join(sorted(set(map(reason_of, every))))
            places = [(one.at_seconds, self.lane[one.member]) for one in found]
            how: dict[str, Any] = {"markersize": 1.6 * self.marker_points, "markeredgewidth": 2, "zorder": 3}
            axes.plot(*zip(*places, strict=True), GIVES_UP, color="C3", label=label, gid="gives-up", **how)

    def _link(self, axes: Axes, answers: Sequence[MemberEvent]) -> None:
        """A line from each answer to the lane of the candidate that gets it."""
        answers = [one for one in answers if one.peer != one.member]
        if answers and not (self._is_crowded and len({one.peer for one in answers}) == 1):
            times, ends = [one.at_seconds for one in answers], [self.lane[one.peer] for one in answers]
            starts = [self.lane[one.member] + self._answer_row for one in answers]
            colours = ["C6" if one.event in lanes.REFUSALS else "C2" for one in answers]
            alpha = min(0.8, LINKS_MAX / len(self.members) / 2)
            axes.vlines(times, starts, ends, colors=colours, linewidth=0.8, alpha=alpha, gid="answers")


def _clipped(when: Window, window: Window) -> Window | None:
    seen = Window(max(when.begin, window.begin), min(when.end, window.end))
    return seen if seen.seconds > 0 else None


def mark_faults(axes: Axes, sample: Sample, window: Window, *, with_names: bool = False) -> None:
    found = [one for one in timelines.faults_of(sample) if window.has(one.at_seconds) and one.name != STATUS]
    for place, one in enumerate(found):
        style = ":" if one.name == HEALED else "--"
        axes.axvline(one.at_seconds, color=MARK, linewidth=1.1, linestyle=style)
        if with_names:
            how: dict[str, Any] = {"xycoords": ("data", "axes fraction"), "textcoords": "offset points"}
            is_early = one.at_seconds - window.begin < window.seconds / 5
            how["ha"], offset = "left" if is_early else "right", (3 if is_early else -3, -9 - 9 * (place % 2))
            axes.annotate(one.name, (one.at_seconds, 1), offset, color=MARK, fontsize=8, **how)


def throughput(axes: Axes, sample: Sample) -> None:
    rates, edges = timelines.steps(sample) if sample.series else ([], [])
    if rates:
        axes.stairs(rates, edges, baseline=None, color=INK, linewidth=1.1, gid="throughput")
    axes.update_datalim([(0, 0), (0, 1.4 * max(rates, default=0) or 1)])
    axes.autoscale_view()
    drawing.plain_numbers(axes.yaxis)


def failover(figure: Figure, sample: Sample) -> str:
    """The whole sample on the left, under its throughput, and close-ups of the election on the right."""
    drawn, whole, close_ups = Lanes(sample), lanes.whole(sample), lanes.close_ups(sample)
    widths = [1.0, *([1.1] if len(close_ups) == 1 else [0.7] * len(close_ups))]
    inches = [(drawing.WIDE_INCHES - 1.5) * one / sum(widths) for one in widths]
    top = 1.0 if sample.requests and sample.series else 0.0
    figure.set_size_inches(drawing.WIDE_INCHES, drawn.inches + top + 1.5)
    grid = figure.add_gridspec(2, len(widths), width_ratios=widths, height_ratios=[top or 1e-3, drawn.inches])
    overview = figure.add_subplot(grid[1, 0])
    for place, window in enumerate([whole, *close_ups]):
        axes = figure.add_subplot(grid[1, place]) if place else overview
        drawn.roles(axes, window)
        drawn.terms(axes, window, inches[place])
        drawn.faults(axes, window)
        drawn.events(axes, window, with_answers=place > 0)
        drawn.frame(axes, window, in_ms=place > 0)
        if place:
            _title_close_up(axes, overview, window, place, is_alone=len(close_ups) == 1)
    if top:
        _clients(figure.add_subplot(grid[0, 0], sharex=overview), sample)
    return "a line joins each answer with its candidate's lane" * (len(drawn.members) <= LINKS_MAX)


def _title_close_up(axes: Axes, overview: Axes, window: Window, place: int, *, is_alone: bool) -> None:
    letter = "AB"[place - 1]
    what = "the election" if is_alone else ("the first attempt", "the last attempt")[place - 1]
    axes.set_title(f"{letter}: {what}, close up", loc="left", fontsize=10)
    overview.axvspan(*window, facecolor="none", edgecolor=INK, linewidth=0.7, gid=f"close-up-{place}")
    how: dict[str, Any] = {"transform": overview.get_xaxis_transform(), "fontweight": "bold", "fontsize": 9}
    ha = "center" if is_alone else ("right", "left")[place - 1]
    overview.text((window.begin + window.end) / 2, 1.0, letter, ha=ha, va="bottom", **how)


def _clients(axes: Axes, sample: Sample) -> None:
    whole = lanes.whole(sample)
    throughput(axes, sample)
    mark_faults(axes, sample, whole, with_names=True)
    if pause := lanes.pause_of(sample):
        axes.axvspan(*pause, facecolor=MARK, alpha=0.15, label="longest pause of writes", gid="pause")
    axes.set(xlim=whole, ylabel="requests/s")
    if length := pause_text(sample):
        election = lanes.election_of(sample)
        if pause and election and election.won and not pause.has(election.won.at_seconds):
            length += ",\nbut not during the election"
        axes.set_title(f"clients: the longest pause of writes is {length}", loc="left", fontsize=10)
    axes.tick_params(labelbottom=False)


def diagram(figure: Figure, sample: Sample) -> str:
    """Each message is a line from its sender's lane to its receiver's. See `lanes.diagram_of`."""
    drawn = Lanes(sample)
    window, messages = lanes.diagram_of(sample)
    figure.set_size_inches(drawing.WIDE_INCHES, max(drawn.inches, 3.0) + 1.3)
    axes = figure.add_subplot()
    bar = 0.16 if len(drawn.members) <= LINKS_MAX else BAR
    if not drawn.spans:
        axes.hlines(range(len(drawn.members)), *window, color=drawing.GRID)
    drawn.roles(axes, window, bar)
    drawn.terms(axes, window, drawing.WIDE_INCHES - 1, bar)
    drawn.faults(axes, window, bar)
    _arrows(axes, drawn, messages, window)
    if violation := lanes.violation_of(sample):
        axes.axvline(violation.at_seconds, color=MARK, linewidth=2, label="a rule is broken")
    drawn.frame(axes, window, in_ms=True)
    return "time runs to the right; a dot is an arrival, and a dashed line a response"


def _arrows(axes: Axes, drawn: Lanes, messages: Sequence[TracedMessage], window: Window) -> None:
    from matplotlib.collections import LineCollection

    flight = lanes.flight_of(messages)
    lines: dict[tuple[str, str, bool], list[Places]] = defaultdict(list)
    arrivals: dict[str, Places] = defaultdict(list)
    lost: Places = []
    for one in messages:
        label, colour, is_response = ARROWS.get(one.kind, (one.kind, INK, False))
        if one.is_refusal:
            label, colour = "refusal", "C6"
        start, goal = drawn.lane[one.sender], drawn.lane[one.receiver]
        if one.received_seconds is None:
            short = LOST_SHORT if goal > start else -LOST_SHORT
            end = (min(one.sent_seconds + flight, window.end), goal - short)
            lost.append(end)
        else:
            end = (one.received_seconds, goal)
            arrivals[colour].append(end)
        lines[label, colour, is_response].append([(one.sent_seconds, start), end])
    thinness = min(1.0, max(0.3, (LINKS_MAX / len(drawn.members)) ** 0.5))
    for (label, colour, is_response), found in lines.items():
        how: dict[str, Any] = {"colors": colour, "linewidths": 1.1 * thinness, "alpha": 0.4 + 0.5 * thinness}
        name = f"{label} response" if is_response and label != "refusal" else label
        how |= {"linestyles": "--" if is_response else "-", "label": name, "gid": "messages"}
        axes.add_collection(LineCollection(found, **how), autolim=False)
    for colour, places in arrivals.items():
        axes.plot(*zip(*places, strict=True), "o", color=colour, markersize=4 * thinness, markeredgewidth=0)
    if lost:
        size = drawn.marker_points
        axes.plot(
            *zip(*lost, strict=True), "x", color=MARK, markersize=size, label="did not arrive", gid="lost"
        )

"""One run of an experiment, for the command line and for Python: its plan, its results file, its sweep."""

from __future__ import annotations

import hashlib
import secrets
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.etcd import EtcdNotFoundError, find_etcd
from etcray_bench.experiments import checking, scratch
from etcray_bench.experiments.experiment import Experiment, PointValues, Settings
from etcray_bench.experiments.progress import Progress
from etcray_bench.experiments.shipping import pickled
from etcray_bench.experiments.sweep import sweep
from etcray_bench.results.environment import describe_environment
from etcray_bench.results.reading import read_runs
from etcray_bench.results.records import CODE, Plan, Run, Value, canonical
from etcray_bench.results.store import ResultsWriter
from etcray_bench.systems.spec import ETCD
from etcray_storage.files import urls

WARMUP_SECONDS: Final = 2.0
QUICK_WARMUP_SECONDS: Final = 0.5
SECONDS_MIN: Final = 0.1
REPETITIONS: Final = 5
BUILT_IN_REPETITIONS: Final = 3
REPETITIONS_MAX: Final = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The options of one run. An option that is None takes the experiment's own value."""

    results: Path
    quick: bool = False
    fresh: bool = False
    repetitions: int | None = None
    seconds: float | None = None
    warmup_seconds: float | None = None
    trace_seconds: float = 0.0
    etcd: str = "system"
    data_dir: Path | None = None
    address: str = ""
    given: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """See `Settings`."""
    words: Sequence[str] = ()
    """What followed `etcray experiment`, apart from the options above. Empty for a call from Python."""

    @property
    def command(self) -> str:
        """It leaves out `results` and `fresh`, which do not affect what is measured."""
        words = ["etcray", "experiment", *self.words, *["--quick"] * self.quick]
        for name in (
            "repetitions",
            "seconds",
            "warmup_seconds",
            "trace_seconds",
            "etcd",
            "data_dir",
            "address",
        ):
            if (value := getattr(self, name)) != getattr(Request(results=self.results), name):
                words += [f"--{name.replace('_', '-')}", str(value)]
        for system, endpoints in self.given.items():
            words += [f"--{system}-endpoints", ",".join(endpoints)]
        return shlex.join(words) if self.words else ""


def run_experiment(experiment: Experiment, chosen: Mapping[str, Sequence[Value]], request: Request) -> Run:
    """Sweep over all points, and return the run as it is stored. Raises LaboratoryError before anything
    starts or if the code changes, and KeyboardInterrupt after everything has stopped."""
    experiment = experiment.variant(chosen)
    checking.check_names(experiment, chosen)
    points = experiment.points(chosen, quick=request.quick)
    settings = _settings_of(experiment, request)
    checking.check(experiment, points, settings)
    checking.check_trace(experiment, points, settings)
    experiment.check_installed(points)
    plan = replace(_plan_of(experiment, points, settings, request.etcd), command=request.command)
    etcd = _find_etcd(plan.etcd) if plan.etcd else None
    if request.data_dir is not None:
        if urls.scheme_of(str(request.data_dir)):
            raise LaboratoryError("--data-dir takes a local path, not a URL")
        request.data_dir.mkdir(parents=True, exist_ok=True)
    environment = describe_environment(etcd=etcd)
    writer = ResultsWriter.begin(request.results, plan, environment, fresh=request.fresh)
    number = f"run {writer.run_id} in {request.results}"
    with (
        Progress() as progress,
        scratch.directory_in(request.data_dir, "etcray-experiment-") as directory,
    ):
        if writer.is_resumed:
            had = sum(canonical(point) in writer.done for point in points)
            progress.line(f"{experiment.name}: resuming {number}, which has {had} of {len(points)} points")
        else:
            progress.line(f"{experiment.name}: {len(points)} point{'s' if len(points) > 1 else ''}, {number}")
        if writer.left_behind is not None:
            progress.line(f"run {writer.left_behind} was begun with other code, and is not resumed")
        for note in checking.notes(experiment, points, settings):
            progress.line(note)
        try:
            settings = replace(settings, etcd=etcd, directory=directory)
            sweep(experiment, points, settings, writer, progress, environment.versions[CODE])
        except KeyboardInterrupt:
            progress.line("interrupted; run the same command to resume")
            raise
        (run,) = read_runs(request.results, writer.run_id)
        failed = sum(bool(point.error) for point in run.points)
        note = f", {failed} FAILED" if failed else ""
        progress.line(f"{experiment.name}: {len(run.points)} of {len(points)} points done{note}, {number}")
    return run


def _settings_of(experiment: Experiment, request: Request) -> Settings:
    quick = request.quick
    seconds = experiment.quick_seconds if quick else experiment.seconds
    warmup = QUICK_WARMUP_SECONDS if quick else WARMUP_SECONDS
    repetitions = experiment.quick_repetitions if quick else experiment.repetitions
    if repetitions is None:
        repetitions = BUILT_IN_REPETITIONS if experiment.is_built_in else REPETITIONS
    settings = Settings(
        seconds=float(max(experiment.seconds_min, seconds if request.seconds is None else request.seconds)),
        warmup_seconds=float(warmup if request.warmup_seconds is None else request.warmup_seconds),
        repetitions=repetitions if request.repetitions is None else request.repetitions,
        quick=quick,
        address=request.address,
        given=request.given,
        trace_seconds=float(request.trace_seconds),
    )
    if not isinstance(settings.repetitions, int) or not 1 <= settings.repetitions <= REPETITIONS_MAX:
        raise LaboratoryError(
            f"repetitions must be from 1 to {REPETITIONS_MAX:,}, not {settings.repetitions}"
        )
    if not (SECONDS_MIN <= settings.seconds < float("inf") and 0 <= settings.warmup_seconds < float("inf")):
        raise LaboratoryError(f"seconds must be at least {SECONDS_MIN}, and warmup_seconds at least 0")
    if not 0 <= settings.trace_seconds < float("inf"):
        raise LaboratoryError(f"trace_seconds must be 0 or a positive number, not {settings.trace_seconds}")
    return settings


def _plan_of(experiment: Experiment, points: Sequence[PointValues], settings: Settings, etcd: str) -> Plan:
    options = {canonical(point): experiment.options_at(point) for point in points}
    systems = {one.get("system") for one in (*points, *options.values())}
    needs_etcd = experiment.needs_etcd or ETCD in systems
    plan = Plan(
        experiment=experiment.name,
        values={name: tuple(dict.fromkeys(point[name] for point in points)) for name in points[0]},
        variables=tuple(points[0]),
        options=options,
        networks={canonical(one): found.encode() for one in points if (found := experiment.network_at(one))},
        repetitions=settings.repetitions,
        seconds=settings.seconds,
        warmup_seconds=settings.warmup_seconds,
        trace_seconds=settings.trace_seconds,
        quick=settings.quick,
        address=settings.address,
        etcd=etcd if needs_etcd and ETCD not in settings.given else "",
        given=settings.given,
        higher_is_better=_names(experiment.higher_is_better),
        lower_is_better=_names(experiment.lower_is_better),
    )
    if experiment.is_built_in:
        return plan
    question = experiment.question or experiment.name
    plots = tuple(map(asdict, experiment.plots))
    return replace(
        plan, question=question, caption=experiment.caption, plots=plots, digest=_digest(experiment)
    )


def _names(names: Sequence[str]) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else tuple(names)


def _digest(experiment: Experiment) -> str:
    """A hash of the user's code. Code that cannot be pickled gets a random one, and so counts as changed."""
    try:
        return hashlib.sha256(pickled(experiment)).hexdigest()[:16]
    except LaboratoryError:
        return secrets.token_hex(8)


def _find_etcd(choice: str) -> Path:
    try:
        return find_etcd(choice)
    except EtcdNotFoundError as error:
        raise LaboratoryError(
            f"no etcd to compare with: {error}. Install etcd (Debian: etcd-server) or pass --etcd PATH; "
            "--set system=etcray leaves etcd out"
        ) from error

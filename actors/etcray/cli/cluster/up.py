"""`etcray up`: run a cluster in the foreground, or start the same command in the background.

Ctrl-C stops the cluster cleanly, and `etcray down` sends the same signal. SIGTERM and SIGHUP do so only on a
Ray of one machine; see `spread`. During start-up, signals take effect at the next step; starting Ray is one
step. No signal stops a cluster whose only disks an autoscaler would then remove.

If the raylet or GCS of the cluster's own Ray dies, Ray and the cluster are started again in this process. If
that keeps happening, the command fails, and leaves recovery to the service manager. After a rolling
upgrade, the process loads the new version; see `upgrading`.

What Ray prints on the driver's standard output goes to `up.log` in the cluster's directory, as does all
output of a detached cluster.
"""

from __future__ import annotations

import dataclasses
import os
import queue
import signal
import stat
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from types import FrameType
from typing import Final, TextIO, cast

import typer

from etcray.cli.cluster import detaching
from etcray.cli.cluster.detaching import NO_PARENT, Parent, Serving
from etcray.cli.cluster.screen import Screen, death_line, headline, open_screen
from etcray.cli.cluster.spread import Spread
from etcray.cli.cluster.upgrading import Upgrade
from etcray.cli.output import print_json
from etcray.cluster import Cluster, with_address_of_job
from etcray.config.option_table import LaunchOptions
from etcray.config.options import check_options
from etcray.config.settings import settings_of
from etcray.errors import ClusterNotFoundError, NotBackedUpError, NotReadyError
from etcray.launching import launch, ray_client, resuming, supervisors
from etcray.launching.decisions import Refuse, Start, Wait
from etcray.launching.nodes.platforms import check_platform
from etcray.launching.rules import wording
from etcray.launching.serving.systemd import Notifier
from etcray.protocol.status import ClusterStatus
from etcray.runtime import run_file, state_file
from etcray.runtime.ray_connection import RayDiedError
from etcray.support.disk_thread import DiskThread, LossyOutput
from etcray.support.job_paths import persistent_path
from etcray_storage.support.compiled import is_compiled

LOG_NAME: Final = "up.log"
REFRESH_SECONDS: Final = 1.0
SILENCE_SECONDS: Final = 5.0
"""While the supervisor does not answer, Ray is asked this often whether actors have died."""
SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
RAY_RESTARTS_MAX: Final = 3
RAY_RESTARTS_SECONDS: Final = 600.0
"""Ray is restarted at most `RAY_RESTARTS_MAX` times within this time."""
LAST_LINES_SECONDS: Final = 5.0
PENDING_SECONDS: Final = 60.0
"""Once the cluster serves, its start waits this long for the other actors, such as the history."""
PENDING_POLL_SECONDS: Final = 0.1


class _StopRequested(Exception):
    """A signal came before the cluster was up."""


class _UpgradeDue(Exception):
    """The process has to load the installed version, while the cluster keeps running."""


class _Signals:
    """Remembers that a stop signal came."""

    def __init__(self, *, ray_runs: bool) -> None:
        self.came = False
        self.is_interrupt = False
        """One of the signals was SIGINT."""
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        """Unlike an event, this may be used in a signal handler. It holds at most one item."""
        self.install(ray_runs=ray_runs)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)  # they are blocked during an upgrade

    def install(self, *, ray_runs: bool) -> None:
        """Call it again after Ray has started, because Ray replaces the SIGTERM handler.

        A closing terminal sends SIGHUP to all processes, and children inherit ignored signals. So SIGHUP is
        ignored while Ray's processes start, and handled afterwards."""
        for number in SIGNALS:
            signal.signal(number, self._on_signal)
        if not ray_runs:
            signal.signal(signal.SIGHUP, signal.SIG_IGN)

    def defer(self) -> None:
        """Keep stop signals pending, also one that has come, for the code that runs after an exec."""
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        if self.came:
            signal.raise_signal(signal.SIGINT if self.is_interrupt else signal.SIGTERM)

    def check(self) -> None:
        if self.came:
            raise _StopRequested

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for a stop signal, and return whether one has arrived."""
        if not self.came:
            with suppress(queue.Empty):
                self._wakeups.get(timeout=seconds)
        return self.came

    def _on_signal(self, number: int, _frame: FrameType | None) -> None:
        self.is_interrupt |= number == signal.SIGINT
        if not self.came:
            self.came = True
            self._wakeups.put(None)


@dataclasses.dataclass(frozen=True)
class _Surroundings:
    """What stays the same when Ray is started again."""

    screen: Screen
    signals: _Signals
    systemd: Notifier
    parent: Parent
    upgrade: Upgrade


def cluster_directory(options: LaunchOptions) -> Path:
    """The local directory that holds `LOG_NAME`."""
    if ray_client.is_used(options.address):
        return ray_client.local_directory(options.name)
    return persistent_path(options.data_dir) / options.name


def _shown_directory(options: LaunchOptions) -> str:
    if ray_client.is_used(options.address):
        return str(Path("~", options.data_dir, options.name))
    return str(cluster_directory(options))


def run(
    options: LaunchOptions,
    as_json: bool,
    parent: Parent = NO_PARENT,
    *,
    words: Sequence[str] = (),
    resumes: bool = False,
) -> None:
    """Run the cluster in the foreground. Returns after a clean stop; raises ClusterError or
    OperatingError. `words` are the command's arguments. With `resumes`, the cluster already runs, and this
    process has launched it with an earlier version."""
    check_platform()
    check_options(options)
    directory = cluster_directory(options)
    state_file.make_directory(directory)
    signals = _Signals(ray_runs=resumes)
    upgrade, is_upgrade_due = Upgrade([*words, "--json"] if as_json else words), False
    with ExitStack() as stack:
        log = stack.enter_context(open(directory / LOG_NAME, "a", opener=run_file.for_owner))
        disk = DiskThread()
        stack.callback(disk.finish, LAST_LINES_SECONDS)
        terminal = _lossy_if_on_disk(sys.stdout, disk)
        stack.enter_context(redirect_stderr(_lossy_if_on_disk(sys.stderr, disk)))
        for_ray = _lossy_if_on_disk(log, disk) if terminal.isatty() or as_json else terminal
        stack.enter_context(redirect_stdout(for_ray))
        screen = open_screen(terminal, _shown_directory(options), as_json=as_json, forward=parent.show)
        stack.callback(screen.close)
        try:
            _run(options, _Surroundings(screen, signals, Notifier(), parent, upgrade), resumes=resumes)
        except _StopRequested:
            screen.step("stopped before the cluster was up")
        except _UpgradeDue:
            is_upgrade_due = True
    if is_upgrade_due:
        signals.defer()
        upgrade.replace_process()


def _lossy_if_on_disk(file: TextIO, disk: DiskThread) -> TextIO:
    """The cluster ends with this process, so a full or hung disk may cost lines, but nothing more."""
    with suppress(OSError):
        if stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            return cast(TextIO, LossyOutput(file, disk))
    return file


def _run(options: LaunchOptions, around: _Surroundings, *, resumes: bool) -> None:
    screen = around.screen
    if not is_compiled():
        screen.step("not compiled: puts take more CPU; `pip install .` compiles if there is a C compiler")
    restarts: deque[float] = deque(maxlen=RAY_RESTARTS_MAX)
    while (died := _serve(options, around, resumes=resumes)) is not None:
        if len(restarts) == RAY_RESTARTS_MAX and time.monotonic() < restarts[0] + RAY_RESTARTS_SECONDS:
            minutes = RAY_RESTARTS_SECONDS / 60
            raise NotReadyError(
                f"Ray's {died.process} died, after {RAY_RESTARTS_MAX} restarts of Ray within {minutes:.0f} "
                "minutes. The data is intact; check the machine's memory and its kernel log"
            ) from died
        restarts.append(time.monotonic())
        options, resumes = dataclasses.replace(options, is_restart=True), False
        around.signals.install(ray_runs=False)


def _serve(options: LaunchOptions, around: _Surroundings, *, resumes: bool) -> RayDiedError | None:
    """Launch the cluster, show it until it has to end, and stop it. Returns the error if its Ray died."""
    screen, signals, systemd = around.screen, around.signals, around.systemd

    def tell(step: str) -> None:
        signals.check()
        screen.step(step)

    if resumes:
        try:
            launched = resuming.resume(options)
        except RayDiedError as error:
            screen.step(f"warning: {error}; starting it again")
            return error
        cluster = Cluster(options.name, launched.supervisor, launched.session, launched)
    else:
        cluster = Cluster.launch_with(options, tell=tell)
    signals.install(ray_runs=True)
    spread = Spread(cluster)
    died, has_failed, is_upgrade_due, is_gone, has_served = None, False, False, False, resumes
    try:
        spread.look_at_ray()
        if not resumes:
            status = _wait_until_started(cluster, around, spread, tell)
            has_served = True
            if not signals.came:
                systemd.ready(headline(status))
                around.parent.finish(Serving(status.endpoints))
        _show_until_signal(cluster, around, spread)
    except _UpgradeDue:
        is_upgrade_due = True
        raise
    except RayDiedError as error:
        # A signal to the whole process group ends Ray too, and may reach this process a moment later.
        died = None if signals.wait(REFRESH_SECONDS) else error
    except ClusterNotFoundError:
        is_gone = True
        screen.step("the cluster was stopped by another process")
    except Exception:
        has_failed = not signals.came
        raise
    finally:
        if died is not None:
            systemd.status(f"Ray's {died.process} died")
            screen.step(f"warning: Ray's {died.process} died; stopping the cluster to start it again")
            cluster.stop()
        elif not is_upgrade_due:
            systemd.stopping()
            if has_failed and not (has_served and spread.is_wide):
                cluster._give_up()
            elif spread.is_wide and not signals.is_interrupt:
                _leave(cluster, screen, is_gone=is_gone)
            else:
                _stop(cluster, screen)
    return died


def _stop(cluster: Cluster, screen: Screen) -> None:
    """A signal cannot confirm a loss of data, so that is left to `etcray down`."""
    screen.step("stopping: members are flushing their data")
    try:
        cluster.stop()
    except NotBackedUpError:
        screen.step(f"warning: not stopped: {cluster._loss_by_stop()}")
        _leave(cluster, screen, is_gone=False)
    else:
        screen.step("stopped")


def _leave(cluster: Cluster, screen: Screen, *, is_gone: bool) -> None:
    """Send the cluster nothing. Its run record stays, for `down` and for the next `up`."""
    if not is_gone:
        screen.step(f"the cluster keeps running; `etcray down --name {cluster.name}` stops it")
    cluster.close()
    if is_gone:
        run_file.remove(cluster.name)
        screen.step("stopped")


def _wait_until_started(
    cluster: Cluster, around: _Surroundings, spread: Spread, tell: Callable[[str], None]
) -> ClusterStatus:
    """Wait until the cluster serves, and then until no part of it is still starting, which is not healthy."""

    def watch(status: ClusterStatus | None) -> None:
        around.signals.check()
        if status is not None:
            spread.look_at(status)
            around.screen.show(status)

    status = cluster.wait_ready(watch=watch, tell=tell)
    deadline = time.monotonic() + PENDING_SECONDS
    while pending := [one.message for one in status.conditions if one.is_pending]:
        if time.monotonic() > deadline:
            tell(f"warning: the cluster serves, but is still starting: {'; '.join(pending)}")
            break
        if around.signals.wait(PENDING_POLL_SECONDS):  # the cluster has been shown as ready
            break
        status = cluster.look() or status
        spread.look_at(status)
        around.screen.show(status)
    return status


def dry_run(options: LaunchOptions, as_json: bool) -> None:
    """Print what `run` would do, and with which settings. Raises the error of a refusal."""
    ask = ray_client.dry_run_on_head if ray_client.is_used(options.address) else launch.dry_run
    decision = ask(with_address_of_job(options), lambda step: typer.echo(step, err=True))
    notes: tuple[str, ...] = ()
    settings: dict[str, str] = {}
    if isinstance(decision, Start):
        action, reason = decision.action.value, wording.of_basis(decision.reason)
        notes = wording.notes_of(decision) + decision.changes
        settings = settings_of(decision.spec)
    elif isinstance(decision, Wait):
        action, reason = "wait", wording.of_delay(decision.reason)
    else:
        action, reason = "refuse", str(wording.error_for(decision.reason))
    if as_json:
        print_json({"decision": action, "reason": reason, "notes": list(notes), "settings": settings})
    else:
        why = [] if isinstance(decision, Refuse) else [f"reason: {reason}"]
        typer.echo("\n".join([f"decision: {action}", *why, *notes]))
        if given := [f"  --{name}={value}" for name, value in settings.items() if value]:
            typer.echo("\n".join(["settings:", *given]))
    if isinstance(decision, Refuse):
        raise wording.error_for(decision.reason)


def _show_until_signal(cluster: Cluster, around: _Surroundings, spread: Spread) -> None:
    screen, signals = around.screen, around.signals
    informed_at, shown = time.monotonic(), set[str]()
    watch = supervisors.Watch(cluster.name, launch.FACTORIES, screen.step)
    while not signals.wait(REFRESH_SECONDS):
        if (status := cluster.look()) is not None:
            informed_at, shown = time.monotonic(), set()
            watch.answered()
            spread.look_at(status)
            screen.show(status)
            around.systemd.status(headline(status))
            if around.upgrade.is_due(status, screen.step):
                raise _UpgradeDue
        elif time.monotonic() > informed_at + SILENCE_SECONDS:
            for death in cluster._unreported_deaths():
                if death.name not in shown:
                    shown.add(death.name)
                    screen.step(f"warning: {death_line(death)}")
            cluster._check_supervisor(watch)
            informed_at = time.monotonic()


# --- in the background ------------------------------------------------------------------------


def run_detached(options: LaunchOptions, as_json: bool, words: list[str]) -> None:
    """Start `etcray up` with the arguments `words` in a new session, and return when its cluster serves.

    Its progress and warnings are copied to standard error. If it fails, raises its error: OptionsError or
    NotReadyError, for the same exit code."""
    check_platform()
    check_options(options)
    directory = cluster_directory(options)
    state_file.make_directory(directory)
    path = directory / LOG_NAME
    process_id, endpoints = detaching.start([sys.executable, "-m", "etcray.cli", "up", *words], path)
    content = {
        "name": options.name,
        "process_id": process_id,
        "endpoints": list(endpoints),
        "log": str(path),
        "data_directory": _shown_directory(options),
    }
    if as_json:
        print_json(content)
        return
    typer.echo(f"cluster {options.name} serves on {','.join(endpoints)} (pid {process_id}, log {path})")
    of_name = "" if options.name == "default" else f" --name {options.name}"
    typer.echo(f"`etcray status{of_name}` shows it, `etcray down{of_name}` stops it")

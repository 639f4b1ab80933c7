"""Asks everything that may know a cluster's state at the same time, and keeps what has answered in time.

The sources are Ray's head, the supervisor through Ray, and the gateways that were given or that this
machine has recorded. Each request has a thread, which is left behind at the deadline. Joining Ray costs more
than the rest, so it is skipped if a gateway soon gives the supervisor's whole status.

The deadline is for silent sources. A busy machine takes longer to join a healthy Ray, so that gets a multiple
of the time that importing Ray took, which depends on nothing but this machine.
"""

from __future__ import annotations

import math
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import ExitStack, closing, redirect_stdout
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from etcray.cli.client_options import Login, client_of
from etcray.cli.cluster import through_ray
from etcray.client import Client
from etcray.client.core import sockets
from etcray.client.core.plain_http import Exchange
from etcray.client.core.tls import Tls
from etcray.client.errors import EtcrayError
from etcray.client.sql import answer_of
from etcray.errors import ClusterError, ClusterNotFoundError, NodeError, NotReadyError, OptionsError, RayError
from etcray.health import kinds
from etcray.launching import finding
from etcray.launching.inspection import probing
from etcray.launching.inspection.probing import Probe
from etcray.launching.survivors import Gateways
from etcray.protocol import gateway_view
from etcray.protocol.conditions import Condition
from etcray.protocol.gateway_view import GatewayView
from etcray.protocol.status import ClusterStatus, from_json
from etcray.runtime import ray_connection
from etcray_storage.errors import USER_EMPTY

SECONDS: Final = 3.8
"""More than a gateway waits for its own sources, and with the command's start less than 5 s."""
SHORTCUT_SECONDS: Final = 1.0
"""How long the gateways may take before Ray is joined as well."""
JOIN_IMPORTS: Final = 2.5
"""The time for joining Ray and asking the supervisor, as a multiple of the time for importing Ray."""
SUPERVISOR_SHARE: Final = 0.75
"""The least time that the supervisor gets once Ray is joined, as a share of the time until then."""
SUPERVISOR_SECONDS: Final = 1.5
"""The same in seconds."""
LOGIN_SECONDS: Final = 5.0
VIEW_SECONDS: Final = 15.0
GATEWAYS_ASKED_MAX: Final = 3
"""How many gateways are asked for their view. All are asked for a read."""
NO_ANSWER: Final = "no answer in time"

Result = TypeVar("Result")


class RayPlace(NamedTuple):
    """Where and how to look for the supervisor."""

    head: str
    """HOST:PORT of Ray's head; empty if none is known."""
    address: str | None = None
    """The user's --address."""
    is_name_guessed: bool = False
    """Ray decides which cluster is meant, if it answers."""
    error: ClusterError | None = None
    """The outcome of an earlier attempt, which is then not repeated."""
    cluster_id: int = 0
    """That of the run record; 0 without one."""


@dataclass
class Answers:
    name: str
    head: str = ""
    head_problem: str = ""
    """Why Ray's head counts as down; empty if it answers, or if none is known."""
    report: ClusterStatus | None = None
    """The supervisor's whole status, which makes the other answers needless."""
    ray_error: ClusterError | None = None
    """Why Ray has not given the report."""
    is_joined: bool = False
    """Ray was joined in time, and knows the supervisor."""
    probes: dict[str, Probe] = field(default_factory=dict)
    """The cluster's gateways that answer, by endpoint."""
    problems: dict[str, str] = field(default_factory=dict)
    """Why the other endpoints do not count."""
    reading: set[str] = field(default_factory=set)
    """The endpoints at which a linearizable read has succeeded."""
    views: dict[str, GatewayView] = field(default_factory=dict)
    refusal: str = ""
    """Why a gateway has not given its view."""
    public: dict[str, Sequence[Condition]] = field(default_factory=dict)
    """The conditions without their details, which need no login."""


def gather(gateways: Gateways, place: RayPlace | None, login: Login, *, may_log_in: bool = True) -> Answers:
    """`place` is None if only the gateways are asked. A password is asked for and sent only if there is a
    quorum, which a login needs."""
    with redirect_stdout(sys.stderr), ExitStack() as until_done:  # a connected Ray prints there
        return _Gathering(gateways, place, login, may_log_in, until_done).run()


def view_at(client: Client, endpoint: str) -> GatewayView:
    _, body = client._as_user(
        lambda token: answer_of(
            Exchange(endpoint, client._tls, VIEW_SECONDS), "GET", gateway_view.PATH, token
        )
    )
    return gateway_view.decode_view(body)


class _Requests:
    """Runs each request in a thread, and hands its result to a function in the waiting thread."""

    def __init__(self) -> None:
        self.pending: dict[Future[Any], Callable[[Any], None]] = {}

    def start(self, ask: Callable[[], Result], use: Callable[[Result], None]) -> None:
        outcome: Future[Result] = Future()

        def run() -> None:
            try:
                outcome.set_result(ask())
            except BaseException as error:
                outcome.set_exception(error)

        self.pending[outcome] = use
        threading.Thread(target=run, name="etcray-status", daemon=True).start()

    def wait(self, until: float) -> None:
        for outcome in wait(self.pending, max(0.0, until - time.monotonic()), FIRST_COMPLETED).done:
            self.pending.pop(outcome)(outcome.result())


class _Gathering:
    def __init__(
        self,
        gateways: Gateways,
        place: RayPlace | None,
        login: Login,
        may_log_in: bool,
        until_done: ExitStack,
    ) -> None:
        self._until_done = until_done
        self._gateways = gateways
        self._place = place
        self._login = login
        self._has_password = may_log_in and bool(login.login_user)
        self._tls = Tls(gateways.probing_tls)
        self._requests = _Requests()
        self._asked: list[str] = []
        """The gateways that were asked for their view."""
        self._locked: list[str] = []
        """The gateways that want a login."""
        self._is_ray_asked = place is None or place.error is not None
        self._ray_deadline = 0.0
        """Until when a question to Ray is waited for; 0 if none is open."""
        self._confirmed_at = math.inf
        """When the joined Ray's silence confirms that the supervisor is down."""
        self._begun = time.monotonic()
        head = "" if place is None else place.head
        self._answers = Answers(gateways.name, head, head and f"no Ray answers at {head}: {NO_ANSWER}")
        self._answers.ray_error = None if place is None else place.error

    def run(self) -> Answers:
        answers = self._answers
        if not self._login.prompts:
            _ = self._login.for_client  # checks the options, and hides the secrets
        if answers.head:
            self._requests.start(partial(_problem_of_head, answers.head), self._use_head)
        for endpoint in self._gateways.endpoints:
            answers.problems[endpoint] = NO_ANSWER
            self._requests.start(partial(probing.identify, endpoint, self._tls), self._use_probe)
        self._wait()
        if answers.report is None and self._login.prompts and self._can_log_in():
            self._log_in()
            self._begun = time.monotonic()
            self._wait()
        return answers

    def _wait(self) -> None:
        while self._answers.report is None:
            self._join_if_due()
            if not self._login.prompts and self._can_log_in():
                self._log_in()
            now, shortcut = time.monotonic(), self._begun + SHORTCUT_SECONDS
            if not self._requests.pending or now >= self._deadline():
                return
            self._requests.wait(shortcut if now < shortcut else self._deadline())

    def _deadline(self) -> float:
        answers, usual = self._answers, self._begun + SECONDS
        if any(view.supervised for view in answers.views.values()):
            return usual
        # A gateway that misses the supervisor may only be slow, so Ray has to confirm that.
        is_missed = answers.views or any(map(kinds.SUPERVISOR_DOWN.among, answers.public.values()))
        return max(usual, min(self._ray_deadline, self._confirmed_at) if is_missed else self._ray_deadline)

    # --- Ray ------------------------------------------------------------------------------------------

    def _use_head(self, problem: str) -> None:
        self._answers.head_problem = problem

    def _takes_shortcut(self) -> bool:
        return self._place is not None and self._place.address is None and not self._place.is_name_guessed

    def _join_if_due(self) -> None:
        if self._is_ray_asked or self._answers.head_problem:
            return
        is_early = time.monotonic() < self._begun + SHORTCUT_SECONDS
        if self._takes_shortcut() and is_early and self._requests.pending and not self._answers.refusal:
            return
        self._is_ray_asked = True
        assert self._place is not None
        name, address = None if self._place.is_name_guessed else self._answers.name, self._place.address
        question = through_ray.Question(
            name, address, has_ray=bool(self._answers.head or address or not name)
        )
        steps, asked = self._until_done.enter_context(closing(question)).steps, time.monotonic()
        self._ray_deadline = asked + through_ray.SECONDS_MAX
        self._requests.start(partial(next, steps), partial(self._use_step, steps, asked))

    def _use_step(self, steps: Iterator[through_ray.Step], asked: float, step: through_ray.Step) -> None:
        answers, now = self._answers, time.monotonic()
        if isinstance(step, str):
            answers.is_joined = step == "joined"
            is_client = answers.head.startswith(ray_connection.CLIENT_SCHEME)  # its server starts a process
            if answers.is_joined:
                self._confirmed_at = now + max(SUPERVISOR_SECONDS, SUPERVISOR_SHARE * (now - asked))
                self._ray_deadline = max(self._ray_deadline, self._confirmed_at)
            elif not is_client:
                self._ray_deadline = min(self._ray_deadline, now + JOIN_IMPORTS * (now - asked))
            self._requests.start(partial(next, steps), partial(self._use_step, steps, asked))
            return
        self._ray_deadline = 0.0
        if isinstance(step, ClusterStatus):
            answers.report = step
        elif isinstance(step, ClusterNotFoundError | NodeError | NotReadyError | RayError):
            answers.ray_error = step
        else:
            raise step

    # --- gateways -------------------------------------------------------------------------------------

    def _use_probe(self, probe: Probe) -> None:
        answers, endpoint = self._answers, probe.endpoint
        if not self._gateways.is_own(probe):
            answers.problems[endpoint] = probe.problem or "it belongs to another cluster"
            return
        answers.probes[endpoint] = probe
        del answers.problems[endpoint]
        self._requests.start(partial(probing.reads, endpoint, self._tls), partial(self._use_read, endpoint))
        if len(self._asked) < GATEWAYS_ASKED_MAX:
            self._ask_gateway(endpoint)

    def _use_read(self, endpoint: str, has_succeeded: bool) -> None:
        if has_succeeded:
            if not self._answers.reading and endpoint not in self._asked:  # the others may be cut off
                self._ask_gateway(endpoint)
            self._answers.reading.add(endpoint)

    def _ask_gateway(self, endpoint: str) -> None:
        self._asked.append(endpoint)
        public = partial(probing.conditions_at, endpoint, self._tls)
        self._requests.start(public, partial(self._use_public, endpoint))
        self._ask_view(endpoint, self._login.without_password)

    def _use_public(self, endpoint: str, conditions: Sequence[Condition] | None) -> None:
        if conditions is not None:
            self._answers.public[endpoint] = conditions

    def _can_log_in(self) -> bool:
        return self._has_password and not self._answers.reading.isdisjoint(self._locked)

    def _log_in(self) -> None:
        """Only once, because each wrong password counts towards the limit on failed logins."""
        self._has_password = False
        endpoint = next(one for one in self._locked if one in self._answers.reading)
        self._ask_view(endpoint, self._login.for_client)

    def _ask_view(self, endpoint: str, options: dict[str, Any]) -> None:
        """The server's certificate is verified, because the request may have the user's credentials."""
        given = {key: value for key, value in options.items() if value}
        own = {key: value for key, value in self._gateways.tls._asdict().items() if value}
        if "ca" in given:
            own.pop("server_cert", None)
        self._requests.start(partial(_view, endpoint, own | given), partial(self._use_view, endpoint))

    def _use_view(self, endpoint: str, view: GatewayView | str) -> None:
        answers = self._answers
        if view == USER_EMPTY.message:
            self._locked.append(endpoint)
            answers.refusal = answers.refusal or USER_EMPTY.message
        elif isinstance(view, str):
            answers.refusal = view
        else:
            answers.views[endpoint] = view
            answers.report = answers.report or self._whole_report(view)

    def _whole_report(self, view: GatewayView) -> ClusterStatus | None:
        """The status that Ray would give. Only an operator gets the field `tuning`."""
        if self._place is None or not self._takes_shortcut() or "tuning" not in (view.supervised or ()):
            return None
        report = finding.supported(from_json(view.supervised or {}))
        is_outdated = kinds.RAY_HEAD_DOWN.among(report.conditions)
        return None if is_outdated or self._place.cluster_id not in (0, report.cluster_id) else report


def _problem_of_head(address: str) -> str:
    try:
        ray_connection.check_reachable(address)
    except RayError as error:
        return str(error)
    return ""


def _view(endpoint: str, options: dict[str, Any]) -> GatewayView | str:
    """Returns the reason if the gateway does not give its view."""
    url = endpoint if sockets.is_secure(endpoint) else f"http://{endpoint}"
    try:
        with client_of(url, "--endpoints", LOGIN_SECONDS, options) as client:
            return view_at(client, endpoint)
    except OptionsError as error:  # this user cannot read the cluster's TLS files
        return str(error)
    except msgspec.DecodeError as error:
        return f"the answer of {endpoint} cannot be decoded: {error}"
    except EtcrayError as error:
        return error.message

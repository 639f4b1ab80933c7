"""The decision of a start keeps its rules, for generated disks, backups, launchers and options.

A `World` is the truth, from which `facts_of` derives what a start would see. The rules are checked against
the truth."""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace as with_options
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from etcray.cli.cluster.drills import options_of_drill
from etcray.config.option_table import LaunchOptions, options_from
from etcray.config.options import check_options, merged
from etcray.launching.decisions import Refuse, Start, Wait
from etcray.launching.facts import Action, Disks, Facts, Running
from etcray.launching.inspection import gathering
from etcray.launching.rules import deciding
from etcray.launching.rules.wording import error_for, notes_of
from etcray.protocol.logged_settings import command_for
from etcray.protocol.spec import ClusterSpec, stored_history
from etcray.runtime.run_file import RunRecord
from etcray_storage.backup.heartbeat import Heartbeat
from etcray_storage.backup.manifests import Backup, Users
from etcray_storage.backup.overview import Overview
from etcray_storage.history.erasures import Erasure
from etcray_storage.protocol.control import NO_LIMIT, decode_change
from etcray_storage.recency import Recency

pytestmark = pytest.mark.slow

NOW_MS = 1_800_000_000_000
HOME = Path("/data/jobs")
PROTECTED = options_from(
    {
        "name": "jobs",
        "backup_dir": "/b",
        "cert_file": "/c",
        "key_file": "/k",
        "audit": "1G",
        "history_redact": ["/secret/"],
    }
)
ORIGINAL = merged(gathering.of_options(PROTECTED, HOME).new, PROTECTED, HOME)
NEWEST = Backup(
    format=3,
    number=9,
    cluster="jobs",
    cluster_id=f"{ORIGINAL.cluster_id:x}",
    revision=9,
    users=Users(True, 4),
    control_version=9,
    time_ms=NOW_MS - 86_400_000,
    **dict.fromkeys(("parts", "gaps", "compactions", "leases"), ()),
    erasures=(Erasure(id=1, kind="redact", key=b"/secret/", is_prefix=True, before=NO_LIMIT, revision=1),),
    last_removal=9,
    settings=decode_change(command_for(ORIGINAL, 0)).settings,
)
CURRENT = Recency(9, 9, 9, 9)
RECORD = RunRecord(name="jobs", data_directory=str(HOME), process_id=1, process_started=1.0, is_command=False)


class World(NamedTuple):
    given: dict[str, Any]
    is_command: bool
    disk: Recency | None
    owner: str
    """The state of the cluster that writes to /b."""
    skew_ms: int
    running: Running
    stored: ClusterSpec = ORIGINAL

    @property
    def options(self) -> LaunchOptions:
        return options_from(self.given, is_command=self.is_command)

    def giving(self, **more: Any) -> World:
        return self._replace(given=self.given | more)


def generated(seed: int) -> World:
    draw = random.Random(seed)
    sometimes = {"name": "staging", "must_exist": True, "take_over": True, "nodes": 1, "backup_dir": "/other"}
    sometimes |= {"cert_file": "off", "audit": "off", "history_redact": ["off"], "quota_backend_bytes": "8G"}
    given = {"name": "jobs", "data_dir": "/data", "backup_dir": "/b"}
    given |= {name: value for name, value in sometimes.items() if draw.random() < 0.12}
    given |= draw.choice(({}, {"auto_restore": True}, {"from_backup": "/b", "must_exist": None}))
    disk = draw.choice((None, None, CURRENT, CURRENT._replace(**{draw.choice(Recency._fields): 8})))
    owner, running = draw.choice(("lives", "lives", "stopped", "crashed", "unmounted")), Running()
    if disk == CURRENT and owner == "lives" and draw.random() < 0.8:
        record = draw.choice((None, replace(RECORD, is_command=draw.random() < 0.5, ray_address="ray")))
        running = Running(record, bool(record) and draw.random() < 0.3, True, ORIGINAL)
    return World(given, draw.random() < 0.5, disk, owner, draw.randint(-300_000, 300_000), running)


def facts_of(world: World, options: LaunchOptions) -> Facts:
    def overview(location: str | None) -> Overview | None:
        if location != "/b":
            return location and Overview(location)
        if world.owner == "unmounted":
            return Overview("/b", "Mount it", exists=False)
        beat = Heartbeat(NEWEST.cluster_id, "host", NOW_MS + world.skew_ms, world.owner == "stopped")
        return Overview("/b", has_manifests=True, newest=NEWEST, heartbeat=beat)

    check_options(options)
    facts = gathering.of_options(options, Path(options.data_dir, options.name))
    location, source = options.backups.directory, options.from_backup
    if world.disk is not None and facts.directory == HOME:
        facts = facts._replace(disks=Disks(stored=world.stored, recency=world.disk, has_majority=True))
        source = None if location == "/b" else "/b"
    running = world.running if options.name == "jobs" else Running()
    return facts._replace(running=running, backups=overview(location), source=overview(source), now_ms=NOW_MS)


def decided(world: World, options: LaunchOptions | None = None, **changes: Any) -> Start | Refuse:
    facts = facts_of(world, options or world.options)._replace(**changes)
    for seconds in range(0, 30, 5):
        seen = world.owner == "lives" and seconds >= 10
        decision = deciding.decide(facts._replace(watched_seconds=seconds, has_seen_life=seen))
        if not isinstance(decision, Wait):
            return decision
    raise AssertionError(f"it waits for ever: {world}")


@pytest.fixture(scope="module", params=[400, pytest.param(2000, marks=pytest.mark.long(part="backup-model"))])
def cases(request) -> list[tuple[World, Start | Refuse]]:
    return [(world, decided(world)) for world in map(generated, range(request.param))]


@pytest.fixture(scope="module")
def starts(cases) -> list[tuple[World, Start]]:
    found = [(world, one) for world, one in cases if isinstance(one, Start)]
    assert {one.action for _, one in found} == set(Action) - {Action.RECOVER}
    return found


def test_no_start_weakens_anything_unasked_or_in_silence(starts) -> None:
    for world, start in starts:
        if start.action is Action.CREATE:
            continue
        history, said = stored_history(start.spec), "\n".join((*notes_of(start), *start.changes))
        kept = {
            "cert_file": start.spec.client_tls,
            "audit": history.audit_bytes,
            "history_redact": history.redact,
        }
        for option in (name for name, value in kept.items() if not value):
            assert option in world.given, world
            assert f"warning: because of --{option.replace('_', '-')}" in said, world
        if start.action is Action.REOPEN and world.disk != CURRENT and world.owner != "unmounted":
            assert world.given["backup_dir"] != "/b", world
            assert "is out of date: it lacks" in said, world


def test_no_start_stops_or_supersedes_a_live_cluster_unasked(starts) -> None:
    for world, start in starts:
        if world.owner != "lives" or start.spec.name != "jobs":
            continue
        assert not world.running.launcher_lives, world
        assert start.action.was_running == world.running.has_supervisor, world
        if "take_over" not in world.given:
            if start.action in (Action.REOPEN, Action.RESTORE):
                assert gathering.location_of(start.spec) != "/b", world
            if start.action is Action.TAKE_OVER:
                assert world.running.record.is_command == world.is_command, world


def test_no_start_creates_an_empty_cluster_beside_backups_of_its_name(starts) -> None:
    for world, start in starts:
        if start.action is Action.CREATE and world.owner != "unmounted":
            assert (start.spec.name, world.given["backup_dir"]) != ("jobs", "/b"), world
    world = World({"name": "jobs", "backup_dir": "/b"}, True, None, "stopped", 0, Running())
    damaged = decided(world, backups=Overview("/b", has_manifests=True))
    assert "/b has damaged backups" in str(error_for(damaged.reason))


def test_a_drill_always_restores_and_has_no_backup_location(cases) -> None:
    for world, _ in cases[::4]:
        start = decided(world._replace(owner="lives"), options_of_drill(world.options, ":2479"))
        assert (start.action, gathering.location_of(start.spec)) == (Action.RESTORE, ""), world


ADVICE = {
    r"[Uu]se another --name": lambda world: world.giving(name="second"),
    r"`etcray down|stop it first": lambda world: world._replace(running=Running(), owner="stopped"),
    r"add --take-over": lambda world: world.giving(take_over=True),
    r"another --backup-dir": lambda world: world.giving(backup_dir="/new"),
    r"--auto-restore and another --data-dir": lambda world: world.giving(auto_restore=True, data_dir="/new"),
    r"choose another --data-dir": lambda world: world.giving(data_dir="/new"),
    r"Leave --from-backup out": lambda world: world.giving(from_backup=None),
    r"Leave --nodes out": lambda world: world.giving(nodes=None),
    r"add --auto-restore": lambda world: world.giving(auto_restore=True),
    r"Mount it": lambda world: world._replace(owner="crashed"),
    r"--must-exist forbids": lambda world: world.giving(must_exist=None),
}


def follow_advice(world: World, earlier: tuple[str, ...] = ()) -> Iterator[str]:
    """Follow every piece of advice to a start. Another obstacle may come up, but never the same again."""
    if isinstance(decision := decided(world), Refuse):
        text = str(error_for(decision.reason))
        assert text not in earlier, world
        assert not re.search(r"\b(delete|remove|rm)\b", text, re.IGNORECASE), text
        assert "--take-over" not in text or "refuses writes" in text, text
        fitting = [one for one in ADVICE if re.search(one, text)]
        assert fitting, text
        for one in fitting:
            yield one
            yield from follow_advice(ADVICE[one](world), (*earlier, text))


def test_all_advice_leads_to_a_start_and_deletes_nothing(cases) -> None:
    refused = [world for world, decision in cases if isinstance(decision, Refuse)]
    assert Counter(one for world in refused for one in follow_advice(world)).keys() == ADVICE.keys()


def after(world: World, start: Start) -> World:
    """The world once this start has put its cluster on the disks."""
    spec = replace(start.spec, cluster_id=ORIGINAL.cluster_id)
    restored = deciding.restore_key(world.options, spec) if world.options.has_past else ""
    running = Running(replace(RECORD, ray_address="ray", restored=restored))
    return world._replace(disk=CURRENT, owner="crashed", running=running, stored=spec)


def test_a_killed_program_can_run_again(starts) -> None:
    for world, start in starts:
        if world.is_command or start.action.was_running or start.spec.name != "jobs":
            continue
        assert decided(world._replace(running=Running(RECORD))).action is start.action, world
        world = after(world, start)
        assert decided(world).action is Action.REOPEN, world
        running = world.running._replace(has_supervisor=True, spec=world.stored)
        assert decided(world._replace(running=running, owner="lives")).action is Action.TAKE_OVER, world
        stopping = facts_of(world._replace(running=running._replace(is_stopping=True)), world.options)
        assert isinstance(deciding.decide(stopping), Wait), world


def test_a_restart_of_ray_reopens_keeps_config_set_and_never_creates(starts) -> None:
    for world, start in starts:
        if start.action.was_running or start.spec.name != "jobs" or not world.is_command:
            continue
        world, again = after(world, start), with_options(world.options, is_restart=True)
        stored = replace(world.stored, upkeep=replace(world.stored.upkeep, quota_bytes=7))
        restart = decided(world._replace(stored=stored), again)
        assert (restart.action, restart.spec.upkeep.quota_bytes) == (Action.REOPEN, 7), world
        lost = decided(world._replace(disk=None), again)
        assert isinstance(lost, Refuse) or (lost.action is Action.RESTORE and again.auto_restore), world


@pytest.mark.parametrize("behind", Recency._fields)
def test_a_recovery_says_that_the_backups_are_newer_and_revives_no_access_unasked(behind: str) -> None:
    given = {"name": "jobs", "data_dir": "/data", "backup_dir": "/b"}
    world = World(given, True, CURRENT._replace(**{behind: 8}), "crashed", 0, Running())
    assert isinstance(decided(world, is_recovery=True), Refuse) == (behind == "auth_changes")
    accepting = world.giving(auto_restore=True, accept_data_loss=True)
    assert "The backups in /b are newer" in notes_of(decided(accepting, is_recovery=True))[0]
    assert "still runs" in str(error_for(decided(accepting._replace(owner="lives"), is_recovery=True).reason))


PROTECTIONS = {
    "clients no longer need a certificate": {"trusted_ca_file": "/ca"},
    "clients may now use TLS1.2": {"tls_min_version": "TLS1.3"},
    "requests are no longer audited": {"audit": "1G"},
    "keeps new values under /secret/": {"history_redact": ["/secret/"]},
    "passwords are faster to guess": {"bcrypt_cost": 14},
}


def test_outdated_disks_that_leave_their_backups_name_exactly_the_protections_that_they_drop() -> None:
    def options_with(protections: set[str], backup_dir: str = "/b") -> LaunchOptions:
        given = {"name": "jobs", "cert_file": "/c", "key_file": "/k", "backup_dir": backup_dir}
        return options_from(given | dict(pair for one in protections for pair in PROTECTIONS[one].items()))

    facts = gathering.of_options(PROTECTED, HOME)
    for seed in range(100):
        draw = random.Random(seed)
        old, backed_up, given = ({one for one in PROTECTIONS if draw.random() < p} for p in (0.2, 0.8, 0.2))
        later = merged(facts.new, options_with(backed_up), HOME)
        newest = replace(
            NEWEST,
            cluster_id=f"{later.cluster_id:x}",
            settings=decode_change(command_for(later, 0)).settings,
            erasures=NEWEST.erasures if later.history.redact else (),
        )
        own = Recency(8, draw.choice((7, 8, 9)), 8, draw.choice((8, 9)))
        stored = merged(facts.new, options_with(old), HOME)
        start = deciding.decide(
            facts._replace(
                options=options_with(given, draw.choice(("/new", "off"))),
                disks=Disks(stored=stored, recency=own, has_majority=draw.random() < 0.7),
                source=Overview("/b", has_manifests=True, newest=newest),
            )
        )
        said = "\n".join(notes_of(start))
        assert {one for one in PROTECTIONS if one in said} == backed_up - old - given, seed
        assert ("authentication is disabled" in said) == (own.auth_changes == 8), seed
        assert ("revoked access" in said) == (own.auth_changes == 7), seed
        assert ("were erased" in said) == (own.last_removal == 8), seed

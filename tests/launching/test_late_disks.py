"""An automatic restore comes before no disk that arrives in time, and an unreadable heartbeat is watched."""

from __future__ import annotations

import random
import shutil
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcray.errors import OptionsError
from etcray.launching.decisions import Refuse, Wait
from etcray.launching.facts import Action, Disks, Running
from etcray.launching.inspection import gathering, inquiry
from etcray.launching.preparation import shared_directory
from etcray.launching.rules import deciding, late_disks
from etcray.launching.rules.wording import error_for, notes_of
from etcray_storage.backup import nodes as node_records
from etcray_storage.backup.directories import Directory
from etcray_storage.backup.generations import Generations
from etcray_storage.backup.manifests import name_of
from etcray_storage.backup.nodes import Node, read_nodes
from etcray_storage.backup.overview import Overview, overview_from
from etcray_storage.history.manifest import HEARTBEAT
from tests.launching.test_deciding import CURRENT, NEWEST, ORIGINAL, World, facts_of

pytestmark = pytest.mark.slow

GIVEN = {"name": "jobs", "data_dir": "/data", "backup_dir": "/b", "auto_restore": True}
WORLD = World(GIVEN, True, None, "stopped", 0, Running())
NEVER = 10**6


def ray_node(hostname: str, address: str, *, has_data: bool = False, joins_at: float = 0) -> dict:
    names = {"NodeID": address, "NodeManagerHostname": hostname, "NodeManagerAddress": address}
    return names | {"has_data": has_data, "joins_at": joins_at}


def start_among(nodes: list[dict], recorded: tuple[Node, ...], monkeypatch, **given: object):
    """The real inquiry, in virtual time. Returns its decision, the seconds that it took, and its output."""
    clock, said = SimpleNamespace(now=0.0), []

    def live(*_: object) -> list[dict]:
        return [one for one in nodes if one["joins_at"] <= clock.now]

    def with_disks(facts, _):
        found = Disks(stored=ORIGINAL, recency=CURRENT, has_majority=True)
        return facts._replace(disks=found if any(one["has_data"] for one in live()) else Disks())

    world = WORLD.giving(**given)
    facts = facts_of(world, world.options)
    facts = facts._replace(backups=facts.backups._replace(nodes=recorded))
    sleeping = SimpleNamespace(sleep=lambda seconds: setattr(clock, "now", clock.now + seconds))
    monkeypatch.setattr(inquiry, "time", sleeping)
    monkeypatch.setattr(gathering, "nodes_of", live)
    monkeypatch.setattr(gathering, "with_disks", with_disks)
    for name in ("with_supervisor", "with_own_file", "with_backups", "with_recency"):
        monkeypatch.setattr(gathering, name, lambda facts, *_: facts)
    for name in ("_read_absences", "_reach_nodes"):
        monkeypatch.setattr(inquiry.Inquiry, name, lambda _: None)
    monkeypatch.setattr(inquiry.awaiting_nodes, "await_silent", lambda _: None)
    asking = inquiry.Inquiry(facts, said.append, SimpleNamespace(is_own=False))
    asking.gather()
    return asking.decide(), clock.now, said


def test_a_restore_comes_before_no_disk_that_arrives_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes = Counter[str]()
    for seed in range(60):
        draw, nodes, is_renamed = random.Random(seed), [ray_node("head", "head")], False
        has_equal_names = draw.random() < 0.2
        recorded = tuple(Node("same" if has_equal_names else f"h{n}", f"a{n}") for n in range(3))
        for old in recorded:
            hostname = draw.choice((old.hostname, old.hostname, f"new-{old.address}"))
            address = draw.choice((old.address, f"new-{old.address}"))
            is_renamed |= hostname != old.hostname
            joins_at = draw.choice((0, 0, 0, draw.randrange(600), NEVER, NEVER))
            nodes.append(ray_node(hostname, address, has_data=draw.random() < 0.2, joins_at=joins_at))
        decision, seconds, said = start_among(nodes, recorded, monkeypatch)
        joined = [one for one in nodes if one["joins_at"] < NEVER]
        assert bool(said) == bool(seconds), seed
        assert [one for one in said if one.startswith("warning: waiting up to")] == said[:1], seed
        if with_data := [one["joins_at"] for one in joined if one["has_data"]]:
            outcomes["reopened"] += 1
            assert (decision.action, seconds <= min(with_data) + 5) == (Action.REOPEN, True), seed
        elif len(joined) == len(nodes) and not is_renamed:
            outcomes["all searched"] += 1
            assert decision.action is Action.RESTORE, seed
            assert seconds <= max(one["joins_at"] for one in nodes) + 5, seed
        else:
            assert seconds == late_disks.WAIT_SECONDS, seed
            if len(joined) < 2:
                outcomes["refused"] += 1
                assert "add --accept-data-loss" in str(error_for(decision.reason)), seed
            else:
                outcomes["replaced"] += 1
                assert notes_of(decision)[-1].startswith("warning: restoring without the disks of"), seed
            decision, seconds, _ = start_among(nodes, recorded, monkeypatch, accept_data_loss=True)
            assert (decision.action, seconds) == (Action.RESTORE, 0), seed
    assert len(outcomes) == 4, outcomes


def test_a_ray_of_its_own_does_not_replace_the_machines_of_another() -> None:
    facts = facts_of(WORLD, WORLD.options)
    decision = deciding.decide(facts._replace(backups=facts.backups._replace(nodes=(Node("h", "a"),))))
    assert "h (a) were not searched, and may have newer data. Join" in str(error_for(decision.reason))


@pytest.mark.parametrize("content", [b"", b'{"cluster_id": "ca'])
@pytest.mark.parametrize("disk", [None, CURRENT])
def test_an_unreadable_heartbeat_is_no_proof_of_death(tmp_path: Path, content: bytes, disk) -> None:
    def overview(heartbeat: bytes) -> Overview:
        (tmp_path / HEARTBEAT).write_bytes(heartbeat)
        return overview_from(Generations(Directory(tmp_path)), "/b")

    Directory(tmp_path).write(name_of(NEWEST.number), NEWEST)
    facts = facts_of(WORLD._replace(disk=disk), WORLD.options)._replace(backups=overview(content))
    assert isinstance(deciding.decide(facts), Wait)
    assert overview(content + b" ") != facts.backups, "a rewrite is a sign of life"
    assert isinstance(deciding.decide(facts._replace(has_seen_life=True)), Refuse)
    silent = deciding.decide(facts._replace(watched_seconds=deciding.SILENT_SECONDS))
    assert silent.action is (Action.REOPEN if disk else Action.RESTORE)


def test_format_1_of_the_record_of_nodes(tmp_path: Path) -> None:
    fixture = Path(__file__).parents[1] / "storage" / "backup" / "nodes_format_1.json"
    shutil.copy(fixture, tmp_path / node_records.NAME)
    assert read_nodes(Directory(tmp_path), {"cafe"}) == (
        Node("one", "10.0.0.1"),
        Node("two", "10.0.0.2", "n"),
    )
    assert read_nodes(Directory(tmp_path), {"beef"}) == ()
    (tmp_path / node_records.NAME).write_bytes(b"")
    assert read_nodes(Directory(tmp_path), {"cafe"}) == (node_records.UNKNOWN,)


@pytest.mark.parametrize("answer", [True, False, TimeoutError()])
def test_only_a_directory_that_another_machine_lacks_is_refused(tmp_path, monkeypatch, answer) -> None:
    def run(function, arguments):
        return {node: answer if node == "b" else function(*one) for node, one in arguments.items()}

    monkeypatch.setattr(shared_directory.inventory, "run", run)
    machines = {"a": "one", "b": "two", "c": "three"}
    if answer is True:
        with pytest.raises(OptionsError, match=r"written on one is missing on two\. "):
            shared_directory.check_shared(str(tmp_path / "new" / "b"), machines)
    else:
        shared_directory.check_shared(str(tmp_path / "new" / "b"), machines)
    assert not list(tmp_path.iterdir())

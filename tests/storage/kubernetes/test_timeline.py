"""`change_log` and `kubernetes_history` on generated histories, beside a model that filters a list."""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from operator import itemgetter
from random import Random

import pyarrow.parquet as parquet
import pytest

from etcray_bench import busy_cluster
from etcray_storage.history import parts
from etcray_storage.history.erasing import erase_due, request_erasure
from etcray_storage.kubernetes.digest import decode_identity, digest
from etcray_storage.query.changes import pieces, search, sources
from tests.history.model import Model, ask, open_store, rows_of, table_of
from tests.storage.kubernetes import test_sql
from tests.storage.kubernetes.generated import KINDS, MANAGERS, NAMESPACES, generate, store_of
from tests.storage.kubernetes.scenario import recorded
from tests.suites import seeds

pytestmark = pytest.mark.slow

READABLE = [(b"/registry/a", b"/registry/configmaps/c"), (b"/registry/deployments/shop/", b"")]


@pytest.fixture(params=seeds(1, long=6))
def generated(request, tmp_path, monkeypatch):
    """All limits are small, so that a search crosses many borders."""
    monkeypatch.setattr(parts, "HISTORY_ROW_GROUP_ROWS", 16)
    monkeypatch.setattr(sources, "GROUPS_READ_MAX", 3)
    monkeypatch.setattr(pieces, "PIECE_ROWS_MAX", 60)
    monkeypatch.setattr(search, "BATCH_ROWS_MAX", 15)
    monkeypatch.setattr(search, "STEP_SECONDS", 0)
    rng = Random(request.param)
    model, changes = generate(rng, 300)
    with closing(store_of(tmp_path, model, rng)) as store:
        yield rng, store, model, changes


def searched(store, arguments, resume=None, **options):
    """The changes and the hidden counts, over all steps."""
    changes, hidden = [], Counter()
    sql = f"""FROM change_log({"".join(f'"{name}" := ?, ' for name in arguments)} resume := ?)"""
    while True:
        rows = table_of(ask(store, sql, *arguments.values(), resume, **options)).to_pylist()
        changes[:0] = [row for row in rows if row["entry"] == "change"]
        hidden.update({row["category"]: row["changes"] for row in rows if row["entry"] == "hidden"})
        if not (resume := next((row["note"] for row in rows if row["entry"] == "more"), None)):
            return changes, hidden


def expected(changes, kind, name, namespace, manager, show, newest):
    """Each filter is empty, a name, or a name after `!`."""

    def passes(wanted, value):
        return value != wanted[1:] if wanted.startswith("!") else wanted in ("", value)

    shown, hidden = [], Counter()
    for one in changes:
        own = one.kind if one.key.endswith(name.encode()) else None
        paths = [path for path in one.paths if "status" in show or not path.startswith("status")]
        if not passes(namespace, one.namespace):
            continue
        if not passes(kind, own):
            hidden["other_group"] += (kind, own) == ("Event", "Event.example.com")
        elif one.kind == "Event" != kind and "events" not in show:
            hidden["events"] += 1
        elif one.paths and not paths:
            hidden["status"] += 1
        elif passes(manager, one.manager):
            shown.append(one._replace(paths=paths))
        else:
            hidden["no_manager"] += one.manager is None
    hidden["earlier"] = len(shown[:-newest])
    return shown[-newest:], hidden


@pytest.mark.long(part="seeds")
def test_a_search_finds_what_the_model_finds(generated):
    rng, store, model, changes = generated
    times = {row.main: row.time_ms for row in model.rows}
    for _ in range(40):
        kind, namespace, manager = (
            rng.choice(["", "", one, f"!{one}"])
            for one in map(rng.choice, (list(KINDS), NAMESPACES, MANAGERS))
        )
        name, show = rng.choice(["", "", "/a"]) if kind else "", rng.choice(["", "status", "events"])
        since, until, newest = rng.randrange(2, 150), rng.randrange(150, 299), rng.choice([3, 40, 1000])
        readable, prefix = rng.choice([None, None, READABLE]), rng.choice([b"", b"", b"/registry/e"])
        arguments = {
            "since": f"1970-01-01 00:00:{times[since] / 1000:06.3f}+00",
            "kinds": kind and "!" * (kind[0] == "!") + rng.choice(KINDS[kind.lstrip("!")][2]) + name,
            "until": until,
            "prefix": prefix,
            "namespaces": namespace,
            "managers": manager,
            "show": show,
            "newest": newest,
        }
        selected = [
            one
            for one in changes
            if times[one.revision] >= times[since] and one.revision <= until and one.key.startswith(prefix)
            if not readable or any(start <= one.key < (end or b"\xff") for start, end in readable)
        ]
        rows, hidden = searched(store, arguments, rng.choice([None, None, ""]), readable=readable)
        columns = ("mod_revision", "key", "full_kind", "namespace", "manager")
        found = [(*map(row.get, columns), [one["path"] for one in row["fields"]]) for row in rows]
        shown, counts = expected(selected, kind, name, namespace, manager, show, newest)
        assert found == shown, arguments
        # This count includes another manager's repeated writes, because their values are not read.
        assert hidden.pop("no_manager", 0) >= counts.pop("no_manager", 0), arguments
        assert hidden == counts, arguments


def test_the_view_names_the_writers_and_a_limit_only_cuts_it(generated):
    rng, store, _, changes = generated
    columns = "mod_revision, key, field_manager, kind, changed_paths, committed_at"
    rows = rows_of(ask(store, f"SELECT {columns} FROM kubernetes_history ORDER BY 1, 2"))
    assert [row[:3] for row in rows] == [(one.revision, one.key, one.manager) for one in changes if one.kind]
    for condition, passes in {
        "true": lambda row: True,
        "h.field_manager = 'helm' AND kind = 'Event'": lambda row: row[2:4] == ("helm", "Event"),
        "field_manager IS NULL": lambda row: row[2] is None,
        "'$.spec.replicas' IN changed_paths": lambda row: "$.spec.replicas" in (row[4] or ()),
        "name = 'none'": lambda row: False,
    }.items():
        (column, place), order = (
            rng.choice([("mod_revision", 0), ("committed_at", 5)]),
            rng.choice(["", "DESC"]),
        )
        sql = f"""SELECT {columns} FROM kubernetes_history h WHERE {condition}
            ORDER BY {column} {order}, mod_revision, key LIMIT 9 OFFSET 2"""
        ordered = sorted(filter(passes, rows), key=itemgetter(place), reverse=bool(order))
        assert rows_of(ask(store, sql)) == ordered[2:11], sql


def test_a_short_name_also_counts_the_custom_kind_of_the_same_name(generated):
    short, full = (searched(generated[1], {"kinds": name})[1]["other_group"] for name in ("ev", "Event"))
    assert short == full > 0


def test_a_growing_tail_is_searched_like_a_new_one(tmp_path):
    for seed in (1, 2):
        model, changes = generate(Random(seed), 60)
        with closing(open_store(tmp_path / str(seed))) as store:
            for end in (30, 59):
                store.append(model.batch(store.position, end))
                found = [row["manager"] for row in searched(store, {"show": "all"})[0]]
                assert found == [one.manager for one in changes if one.revision <= end]


def test_the_timeline_names_the_managers_of_a_real_api_server(tmp_path):
    with closing(test_sql.store_of(tmp_path, test_sql.recorded_model())) as store:
        rows, _ = searched(store, {"since": 2, "show": "all"})
    assert [row["manager"] for row in rows] == [one.manager for one in recorded()]


def test_more_values_than_fit_in_memory_are_searched(tmp_path):
    with closing(open_store(tmp_path)) as store:
        busy_cluster.fill(store, 8_000)
        rows, hidden = searched(store, {"managers": "argocd", "newest": 3}, memory_mib=48)
        assert [row["mod_revision"] for row in rows] == [1_999, 2_000, 2_001]
        assert hidden["earlier"] == 1_997
        assert hidden["status"] > 5_000
        sql = """SELECT field_manager FROM kubernetes_history WHERE field_manager LIKE 'argo%'
            ORDER BY committed_at DESC LIMIT 20"""
        assert rows_of(ask(store, sql, memory_mib=48)) == [("argocd",)] * 20


def test_names_and_digests_follow_permissions_and_erasures(tmp_path):
    def names(**options):
        return {
            name for (name,) in rows_of(ask(store, "SELECT name FROM change_log(names := true)", **options))
        }

    model, first = Model(), next(one for one in recorded() if one.key == test_sql.WEB.decode())
    model.change({test_sql.WEB: first.value})
    model.change({test_sql.WEB: None})
    with closing(test_sql.store_of(tmp_path, model)) as store:
        assert names() == {"Deployment", "shop", first.manager}
        assert names(readable=[(b"/jobs/", b"/jobs0")]) == set()
        assert ask(store, "FROM change_log(names := true)", withheld="not now").error_message == "not now"
        request_erasure(store, test_sql.WEB, is_prefix=False, before=9, requested_by="", now_ms=0)
        erase_due(store)
        assert names() == {"Deployment", "shop"}
        rows = parquet.read_table(tmp_path / "parts")
        assert rows["content"].null_count == rows["entries"].null_count == 2


def test_a_damaged_value_cannot_keep_a_part_from_being_written():
    rng, records = Random(1), [one for one in recorded() if one.value]
    readable = Counter()
    for _ in range(5_000):
        record = rng.choice(records)
        value, place = bytearray(record.value), rng.randrange(min(len(record.value), 400))
        value[place : place + rng.choice((1, 1, 9))] = rng.choice(
            (rng.randbytes(1), b"\xff" * 9, b"[" * 2_000)
        )
        readable[digest(record.key.encode(), bytes(value)).content is not None] += 1
    assert min(readable[True], readable[False]) > 100


def test_the_key_alone_tells_a_custom_service_from_the_built_in_one():
    keys = (b"/registry/services/specs/shop/web", b"/registry/example.com/services/shop/web")
    found = [decode_identity(digest(key, None).identity) for key in keys]
    assert [one.namespace for one in found] == ["shop", "shop"]
    assert [one.kind.is_called("services") for one in found] == [True, False]
    assert [one.kind.is_called("Service.example.com") for one in found] == [False, True]

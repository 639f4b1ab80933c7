"""No bytes in a key or a value make a table or a command fail. The queries run in confined workers."""

from __future__ import annotations

import json
import struct
from contextlib import closing
from random import Random

import pytest
from typer.testing import CliRunner

from etcray.cli.history.key_log import Display, changed_fields, shown_value
from etcray.cli.main import app
from etcray.client import Delete, Put
from etcray_storage.history.parts import may_be_damage
from etcray_storage.query.changes.search import Search
from tests.history.model import ask, open_store
from tests.history.served import serving
from tests.storage.kubernetes.scenario import recorded
from tests.suites import seeds

pytestmark = pytest.mark.slow

ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be")
ODD_JSON = (
    "null", "1", "1e999", "NaN", "-Infinity", "9" * 5_000, '""', '"a\\nb"', '"\\ud800"', '"\\u0000"', "[]",
    "{}", "[1,]", '{"a":1,"a":2}', '{"\\udc00":1}', '{"":{"\\"":1,"*":2,"\\u0000":3}}',
    '[{"manager":1,"fieldsV1":2,"time":[]},null]', '[{"manager":"a","manager":"b"}]',
    '[{"name":"\\ud800"}]', "[" * 1_500 + "]" * 1_500,
)  # fmt: skip
TABLES = (
    "history", "history_with_previous", "kv", "kv_at(3)", "kv_as_of(now())", "changes(2, 4)", "lifetimes",
    "prefixes(2)", "kubernetes_history", "kubernetes_history ORDER BY mod_revision DESC LIMIT 90",
    "change_log(\"show\" := 'all', whole := true, \"names\" := true)",
    "history_with_previous, json_changes(previous_value_json, value_json)",
)  # fmt: skip
COMMANDS = (
    "log --since 1 --show all", "log --since 1 --values", "log --since 1 --json", "log / --prefix",
    "log / --prefix --values", "log / --prefix --json", "log /registry/pods/0/web", "diff 2 3",
    "diff 3 --json",
)  # fmt: skip


def odd_object(rng):
    """A Kubernetes object in which one member has an unexpected content."""
    metadata = {"name": "web", "uid": "u", "managedFields": [{"manager": "m", "fieldsV1": {}}]}
    whole = {"apiVersion": "v1", "kind": rng.choice(("Pod", "Secret")), "metadata": metadata}
    if rng.random() < 0.5:
        whole[rng.choice((*whole, "spec", "data", "status"))] = "@"
    else:
        metadata[rng.choice((*metadata, "namespace", "annotations", "ownerReferences"))] = "@"
    return json.dumps(whole).replace('"@"', rng.choice(ODD_JSON)).encode()


def any_value(rng, protobufs):
    damaged = bytearray(rng.choice(protobufs))
    damaged[rng.randrange(len(damaged))] = rng.randrange(256)
    return rng.choice(
        (
            struct.pack(rng.choice((">q", "<i", ">h", "<d")), rng.randrange(300)),
            rng.choice((b"", b"\xff\xfe", b"\xfe\xff", b"k8s\0", b"\0")) + rng.randbytes(rng.randrange(9)),
            rng.choice(ODD_JSON).encode(rng.choice(ENCODINGS)),
            rng.choice(ODD_JSON).encode(),
            odd_object(rng),
            odd_object(rng),
            bytes(damaged),
        )
    )


@pytest.mark.parametrize("seed", seeds(1, long=8))
def test_generated_keys_and_values_fail_nothing(tmp_path, seed):
    rng, protobufs = Random(seed), [one.value for one in recorded() if one.value]
    keys = {b"/registry/pods/%d/web" % number for number in range(60)}
    keys |= {rng.choice((b"", b"/", b"/registry/pods/")) + rng.randbytes(2) for _ in range(20)}
    keys |= {b"/registry/%c/web" % one for one in b"\0\"\\*'\n\xff"}
    with serving(tmp_path) as served:
        kv = served.kv
        for _ in range(3):
            kv.txn().then(*(Put(key, any_value(rng, protobufs)) for key in sorted(keys))).commit()
        encoded = [Put(name, '{"a": 1}'.encode(name)) for name in ENCODINGS]
        kv.txn().then(*encoded, *map(Delete, sorted(keys)[::3])).commit()
        for table in TABLES:
            assert kv.sql(f"FROM {table}", timeout=120).fetchall(), table
        commands = [*map(str.split, COMMANDS)]
        commands += [["sql", "FROM history", "--format", one] for one in ("json", "csv")]
        for words in commands:
            words += [f"--endpoints={served.gateway.address}", "--command-timeout=120s"]
            done = CliRunner().invoke(app, words, catch_exceptions=False)
            assert (done.exit_code, bool(done.stdout)) == (0, True), (words, done.stderr)


@pytest.mark.parametrize("full", [False, True])
def test_a_line_of_the_log_is_utf_8_whatever_an_object_holds(full):
    rng, display = Random(1), Display(full=full, show_secrets=False)
    for _ in range(3_000):
        old, new = display.pair(b"/registry/secrets/a/b", odd_object(rng), odd_object(rng))
        line = shown_value(new, full=full) + changed_fields(old, new, full=full)
        assert not any("\ud800" <= character <= "\udfff" for character in line), (old, new)


def test_half_of_a_surrogate_pair_in_a_kind_is_shown_as_in_the_whole_object():
    value = rb'{"apiVersion": "v1", "kind": "P\ud800d", "metadata": {"uid": "u"}}'
    assert shown_value(value, full=False) == "P?d"
    assert '"kind": "P?d"' in shown_value(value, full=True)


@pytest.mark.parametrize(("name", "is_damage"), [("utf_16_le.py", False), ("00000001-2-9.parquet", True)])
def test_only_an_unreadable_part_has_the_history_checked(tmp_path, monkeypatch, name, is_damage):
    def fail(_):
        raise PermissionError(13, "Permission denied", name)

    monkeypatch.setattr(Search, "rows", fail)
    with closing(open_store(tmp_path)) as store:
        message = ask(store, "FROM change_log()").error_message
    assert (name in message, may_be_damage(message)) == (True, is_damage)

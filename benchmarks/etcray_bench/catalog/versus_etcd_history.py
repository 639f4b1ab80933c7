"""Compares queries of past revisions: SQL on etcray, against etcd's API with aggregation in the client.

Both stores are given the same changes in the same transactions, and have to give the same answers. etcd is
queried with what its API offers: a range at a revision, or a watch that begins in the past, whose events the
client counts, compares or searches. Most of that time is the client's CPU time.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from etcray.client import Client, WatchEvent
from etcray_bench.catalog.changes import NEEDLE, TIMEOUT_SECONDS, Changes
from etcray_bench.experiments.experiment import Experiment, Plot
from etcray_bench.experiments.trial import Trial
from etcray_bench.load import CheckFailedError
from etcray_bench.systems.spec import ETCD

ROWS_MAX: Final = 10_000_000
PREFIX: Final = "/service-3/"


class Question(NamedTuple):
    """One question, implemented for each system. Both functions take a client and the newest revision, and
    return results that can be compared."""

    of_history: Callable[[Client, int], Any]
    of_etcd: Callable[[Client, int], Any]


def rows(client: Client, query: str, *parameters: int | str) -> list[tuple[Any, ...]]:
    return client.sql(query, list(parameters), timeout=TIMEOUT_SECONDS, rows_max=ROWS_MAX).fetchall()


def events(client: Client, first: int, last: int) -> Iterator[WatchEvent]:
    """Everything that happened in these revisions."""
    with client.watch("", prefix=True, start_revision=first) as watch:
        while True:
            batch = watch.next_batch()
            assert batch is not None, "the watch ended before its last revision"
            for event in batch.events:
                if event.revision > last:
                    return
                yield event
            if batch.revision >= last:
                return


def most_changed_sql(client: Client, newest: int) -> Any:
    query = """SELECT key, count(*) AS n FROM history WHERE mod_revision <= ?
               GROUP BY key ORDER BY n DESC, key LIMIT 10"""
    return rows(client, query, newest)


def most_changed_etcd(client: Client, newest: int) -> Any:
    counted = Counter(event.key for event in events(client, 2, newest))
    return sorted(counted.items(), key=lambda found: (-found[1], found[0]))[:10]


def prefix_sql(client: Client, newest: int) -> Any:
    query = "SELECT key, value FROM kv_at(?) WHERE starts_with(key_text, ?) ORDER BY key"
    return rows(client, query, newest // 2, PREFIX)


def prefix_etcd(client: Client, newest: int) -> Any:
    return [(pair.key, pair.value) for pair in client.get_prefix(PREFIX, revision=newest // 2).kvs]


def changes_sql(client: Client, newest: int) -> Any:
    query = "SELECT key, new_value FROM changes(?, ?) ORDER BY key"
    return rows(client, query, newest * 4 // 10, newest * 5 // 10)


def changes_etcd(client: Client, newest: int) -> Any:
    old, new = newest * 4 // 10, newest * 5 // 10
    return sorted({event.key: event.value for event in events(client, old + 1, new)}.items())


def word_sql(client: Client, newest: int) -> Any:
    query = "SELECT count(*) FROM history WHERE mod_revision <= ? AND contains(value_text, ?)"
    return rows(client, query, newest, NEEDLE)[0][0]


def word_etcd(client: Client, newest: int) -> Any:
    return sum(NEEDLE.encode() in event.value for event in events(client, 2, newest))


QUESTIONS: Final = {
    "most changed keys": Question(most_changed_sql, most_changed_etcd),
    "a prefix in the past": Question(prefix_sql, prefix_etcd),
    "what changed between": Question(changes_sql, changes_etcd),
    "a word in all values": Question(word_sql, word_etcd),
}

_answers: Final[dict[tuple[int, str], Any]] = {}
"""The first answer for each number of changes and question. All later answers must equal it."""


def _ask(trial: Trial) -> dict[str, float]:
    changes, name, is_etcd = trial.point["changes"], trial.point["question"], trial.system.name == ETCD
    with trial.system.client(TIMEOUT_SECONDS) as client:
        trial.tell(f"writing {changes:,} changes")
        newest = Changes(changes).load(client)
        if not is_etcd:
            rows(client, "SELECT 1")  # waits until the history has everything
    with trial.system.client(TIMEOUT_SECONDS) as client:
        begun = time.perf_counter()
        answer = (QUESTIONS[name].of_etcd if is_etcd else QUESTIONS[name].of_history)(client, newest)
        seconds = time.perf_counter() - begun
        size = client.status().db_size
    if (known := _answers.setdefault((changes, name), answer)) != answer:
        raise CheckFailedError(f"the answers differ: {known!r:.200} and {answer!r:.200}")
    return {"answer_ms": seconds * 1e3, "member_bytes_per_change": size / changes}


VERSUS_ETCD_HISTORY = Experiment(
    "versus-etcd-history",
    "How long do queries about past revisions take, in SQL and through etcd's API?",
    variables={"changes": 1_000_000, "question": list(QUESTIONS), "system": ["etcd", "etcray"]},
    quick={"changes": 5_000},
    in_turns="system",
    options=lambda point: {"purpose": f"queries about {Changes(point['changes']).purpose}"},
    workload=None,
    measures=_ask,
    plots=[Plot("bars", x="question", lines=("system",), y="answer_ms", y_label="ms until the answer")],
    caption="etcd's API has no aggregate queries: all but the prefix query are computed in a Python client "
    "from a watch.",
)

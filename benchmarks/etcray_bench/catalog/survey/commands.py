"""The survey's rows for commands. Each is a process, whose start is included."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import duckdb

from etcray.client import Client, UnavailableError
from etcray_bench.catalog.survey import rows as r
from etcray_bench.catalog.survey.rows import (
    BATCH,
    BYTES,
    FIRST,
    KEYS,
    LAST,
    ONE,
    STORE,
    Case,
    Peer,
    Row,
    Step,
    Steps,
    shared,
    shows,
    shows_n,
)
from etcray_bench.errors import LaboratoryError
from etcray_bench.etcd import free_ports

LEFT_OUT: Final = {
    "It manages the cluster or its processes, not data": """config console delete down list logs member
        move-leader recover resize restart""",
    "It is the start of a command, and one call that has a row": "auth role user",
    "It measures, or waits for a sample": "bench experiment top",
    "It needs a job of `Cluster.map`": "map",
    "It needs an empty cluster; `follow-source` times a copy": "migrate",
}

_IN_DUCKDB: Final = "import duckdb, sys; duckdb.sql(sys.argv[1])"


def _words(s: Case, line: str) -> list[str]:
    program, *words = (word.format(s=s) for word in shlex.split(line))
    if program == "python":
        return [sys.executable, *words]
    return [str((Path(sys.executable).parent if program == "etcray" else s.store.tools) / program), *words]


@contextmanager
def _started(s: Case, line: str, output: int, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
    """Its errors go to a file beside the case's path. It is ended if it takes too long."""
    own = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "ETCRAY_"))}
    own["ETCDCTL_ENDPOINTS"] = s.store.endpoint
    with (
        s.path.with_suffix(".log").open("wb") as log,
        subprocess.Popen(
            _words(s, line),
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=log,
            env={**own, **s.store.environment, **variables},
        ) as process,
    ):
        timer = threading.Timer(r.TIMEOUT_SECONDS, process.terminate)
        timer.start()
        try:
            yield process
        finally:
            timer.cancel()
            process.terminate()


def _failed(s: Case, line: str) -> LaboratoryError:
    return LaboratoryError(f"`{line}` failed: {s.path.with_suffix('.log').read_text()[-500:]}")


def _run(line: str, given: Step = lambda s: "") -> Step:
    """A step that returns the command's output. `given` makes its input."""

    def step(s: Case) -> bytes:
        with _started(s, line, subprocess.PIPE) as process:
            output = process.communicate(given(s).encode())[0]
        if process.returncode:
            raise _failed(s, line)
        return output

    return step


def _follow(line: str, mark: str = r.MARK) -> Step:
    """A step that ends the command when n lines have had the mark."""

    def step(s: Case) -> int:
        with _started(s, line, subprocess.PIPE) as process:
            assert process.stdout is not None
            count = 0
            for text in process.stdout:
                if (count := count + (mark.encode() in text)) == s.n:
                    return count
        raise _failed(s, line)

    return step


def _serve(line: str) -> Step:
    """A step that starts a server on the ports that the case holds, and returns its number of keys."""

    def step(s: Case) -> int:
        server = _started(s, line, subprocess.DEVNULL, ETCRAY_RUN_DIR=f"{s.path}-run")
        process = s.stack.enter_context(server)
        while process.poll() is None:
            with suppress(UnavailableError), Client(f"127.0.0.1:{s.held[0]}", timeout=0.1) as kv:
                return kv.get_prefix(s.key, count_only=True).count
            time.sleep(0.05)
        raise _failed(s, line)

    return step


def _etcdctl(words: str, check: Step | None = None, before: Steps | None = None) -> Peer:
    return Peer(
        f"etcdctl {words.partition(' {')[0].partition(' -')[0]}",
        _run(f"etcdctl {words}"),
        check,
        before,
        True,
    )


def _both(
    name: str,
    words: str,
    check: Step,
    before: Steps = (),
    sizes: tuple[int, ...] = ONE,
    given: Step = lambda s: "",
    phase: int = 0,
) -> Row:
    """A command that etcdctl has too."""
    line = f"{name.partition(':')[0]} {words}"
    peer = Peer("etcdctl", _run(f"etcdctl {line}", given), on_etcd=True)
    return Row(f"etcray {name}", _run(f"etcray {line}", given), check, before, sizes, peer, phase=phase)


def _own(
    name: str, words: str, check: Step, before: Steps, sizes: tuple[int, ...], peer: Peer, phase: int = 0
) -> Row:
    line = f"etcray {name.partition(':')[0]} {words}"
    return Row(f"etcray {name}", _run(line), check, before, sizes, peer, phase=phase)


def _stream(name: str, words: str, before: Steps, sizes: tuple[int, ...]) -> Row:
    peer = Peer("etcdctl", _follow(f"etcdctl {name} {words}"), on_etcd=True)
    return Row(f"etcray {name}", _follow(f"etcray {name} {words}"), r.gives_n, before, sizes, peer)


def _duckdb(options: str, check: Step = shows_n) -> Peer:
    copy = f"COPY (FROM '{{s.path}}') TO '/dev/stdout' ({options})"
    return Peer("DuckDB in Python", _run(f'python -c "{_IN_DUCKDB}" "{copy}"'), check, r.recorded)


def _transaction(s: Case) -> str:
    return "\n" + "".join(f"put {s.prefix}{key} {value}\n" for key, value in s.entries.items()) + "\n\n"


def _exported(s: Case) -> bool:
    with duckdb.connect() as connection:
        files = connection.read_parquet(f"{s.store.directory}/{s.name}/**/*.parquet", union_by_name=True)
        return len(files) >= s.n


def _saved(s: Case) -> bool:
    return s.path.with_suffix(".db").stat().st_size > s.n * r.VALUE_BYTES


def _caught_up(s: Case) -> None:
    s.store.kv.sql("SELECT 1")


_SAVE: Final = "snapshot save {s.path}.db"
_BACKUP: Final = _run("etcray backup {s.path}-backup --name {s.store.name}")
_UP: Final = "etcray up --nodes 1 --name restored --data-dir {s.path} --listen 127.0.0.1:{s.held[0]}"
_SNAPSHOT: Final[Steps] = [shared, _run(f"etcdctl {_SAVE}"), lambda s: free_ports(2)]
_CLIENT_URL: Final = "http://127.0.0.1:{s.held[0]}"
_PEER_URL: Final = "http://127.0.0.1:{s.held[1]}"
_ETCDUTL: Final = _run(
    "etcdutl snapshot restore {s.path}.db --data-dir {s.path} "
    f"--initial-cluster default={_PEER_URL} --initial-advertise-peer-urls {_PEER_URL}"
)
_ETCD: Final = _serve(
    f"etcd --data-dir {{s.path}} --listen-peer-urls {_PEER_URL} "
    f"--listen-client-urls {_CLIENT_URL} --advertise-client-urls {_CLIENT_URL}"
)
_RESTORE: Final = Peer("etcdutl and etcd", [_ETCDUTL, _ETCD], before=_SNAPSHOT, on_etcd=True)
_STATUS: Final = _etcdctl("endpoint status", shows("{s.store.endpoint}"), ())
_GET: Final = _etcdctl("get --prefix {s.key}", shows_n, shared)
_PUT: Final = _etcdctl("put {s.key} {s.text}", r.stores_text, ())
_WATCH: Final = Peer(
    "etcdctl watch", _follow("etcdctl watch --prefix {s.key} --rev {s.revision}"), r.gives_n, shared, True
)
_NAME: Final = "--name {s.store.name}"

ROWS: Final = [
    Row("etcdctl snapshot save", _run(f"etcdctl {_SAVE}"), _saved, shared, STORE, phase=FIRST),
    Row(
        "etcray up: from a snapshot",
        _serve(_UP + " --from-snapshot {s.path}.db"),
        r.gives_n,
        _SNAPSHOT,
        STORE,
        _RESTORE,
        phase=FIRST,
    ),
    Row(
        "etcray up: from a backup",
        _serve(_UP + " --from-backup {s.path}-backup"),
        r.gives_n,
        [shared, _BACKUP, lambda s: free_ports(1)],
        STORE[1:],
        _RESTORE,
        phase=FIRST,
    ),
    Row(
        "etcray backup",
        _BACKUP,
        lambda s: any(Path(f"{s.path}-backup").rglob("*.parquet")),
        [shared, _caught_up],
        STORE,
        _etcdctl(_SAVE, _saved, shared),
        phase=FIRST,
    ),
    _own(
        "history export",
        "{s.path}",
        _exported,
        [shared, _caught_up],
        STORE,
        _duckdb("FORMAT parquet", shows("PAR1")),
        FIRST,
    ),
    _both("put", "{s.key}", r.stores_text, (), BYTES, lambda s: s.text),
    _both("get", "--prefix {s.key}", shows_n, shared, STORE),
    _both("del", "--prefix {s.key}", r.stores_none, r.filled, KEYS),
    _both("txn", "", r.stores_n, (), BATCH, _transaction),
    _stream("watch", "--prefix {s.key} --rev {s.revision}", shared, STORE),
    _stream("elect", "{s.key} item-", (), ONE),
    _both("lock", "{s.key} -- echo item-", shows_n),
    _both("lease grant", "60", shows("granted")),
    _both("lease list", "", lambda s: s.it.count(b"\n") >= s.n, r.leases, r.SEVERAL),
    _both("lease keep-alive", "--once {s.held:x}", shows("3600"), r.leased),
    _both(
        "lease timetolive", "--keys {s.held:x}", lambda s: s.it.count(s.key.encode()) == s.n, r.leased, KEYS
    ),
    _both("lease revoke", "{s.held:x}", r.stores_none, r.leased, KEYS),
    _own("status", _NAME, shows("leader"), (), ONE, _STATUS),
    _own("sql: table", "{s.sql}", shows_n, r.recorded, STORE[:1], _duckdb("FORMAT csv")),
    _own("sql: csv", "{s.sql} --format csv", shows_n, r.recorded, STORE, _duckdb("FORMAT csv")),
    _own("sql: json", "{s.sql} --format json", shows_n, r.recorded, STORE[1:], _duckdb("FORMAT json")),
    _own("log", "{s.key} --prefix --values", shows_n, r.recorded, KEYS, _WATCH),
    _own(
        "log: timeline",
        "{s.key} --prefix --since {s.held}",
        lambda s: s.it.count(s.key.encode()) >= s.n,
        [r.recorded, lambda s: s.revision - 1],
        (10, 5_000),
        _WATCH,
    ),
    _own("diff", "{s.revision} --prefix {s.key}", shows_n, [r.replaced, _caught_up], (10, 5_000), _GET),
    _own("history status", _NAME, r.gives_any, (), ONE, _STATUS),
    _own(
        "history restore",
        "--prefix {s.key}@{s.revision} --yes",
        r.restores_n,
        [r.replaced, _caught_up],
        (10, 5_000),
        _GET,
    ),
    _own("queue ls: of all earlier rows", "", shows("{s.name}"), r.queued, ONE, _GET),
    _own("queue stats", "{s.name}", shows("{s.name}"), r.queued, KEYS, _GET),
    _own("queue show", "{s.name} {s.held[0]}", shows("waiting"), r.queued, ONE, _GET),
    _own("queue cancel", "{s.name} {s.held[0]}", r.empties_queue, r.queued, ONE, _PUT),
    _own("queue retry", "{s.name}", r.readies_n, r.dead, BATCH, _PUT),
    _own("queue items", "{s.name} dead --limit {s.n}", shows("failed"), r.dead, BATCH, _GET),
    _own("queue delete-dead", "{s.name} --all", r.empties_queue, r.dead, BATCH, _PUT),
    _own(
        "queue discard-all",
        "{s.name}",
        lambda s: s.store.kv.queue(s.name).status(s.held[0]).state == "unknown",
        r.finished,
        BATCH,
        _PUT,
    ),
    _own(
        "compact", "{s.held}", shows("{s.held}"), r.compactable, KEYS, _etcdctl("compaction {s.held}"), LAST
    ),
    _own(
        "history erase",
        "{s.key} --prefix " + _NAME,
        lambda s: r.MARK not in str(s.store.kv.sql(s.sql).fetchall()),
        [r.replaced, _caught_up],
        KEYS[:1],
        _etcdctl("compaction --physical {s.held}", shows("{s.held}"), r.compactable),
        LAST,
    ),
    _own(
        "history prune",
        "--all " + _NAME,
        r.gives_any,
        r.compactable,
        KEYS[:1],
        _etcdctl("compaction --physical {s.held}"),
        LAST,
    ),
]

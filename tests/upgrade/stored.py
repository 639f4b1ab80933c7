"""A data directory as a crash leaves it, with what its clients were told: making one, and reading one."""

from __future__ import annotations

import datetime
import ipaddress
import json
import os
import random
import re
import shutil
import signal
import tarfile
import tempfile
from pathlib import Path
from typing import Any, Final

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from etcray import Client, Cluster
from etcray.client import Put
from etcray.config.client_auth import ClientAuthOptions
from etcray.config.client_tls import ClientTlsOptions
from etcray.config.history_options import BackupOptions
from etcray.config.options import LaunchOptions
from etcray_bench.etcd import stands_still
from tests.upgrade import objects
from tests.upgrade.objects import YEAR_SECONDS
from tests.waiting import wait_for

NAME: Final = "stored"
PLACEHOLDER: Final = "DATA_DIR"
"""Stands for the archive's own folder in `cluster.json`."""
PASSWORDS: Final = {"root": "root's password", "reader": "reader's password"}

HISTORY: Final = """
SELECT hex(key), hex(value), create_revision, mod_revision, version, lease, op, epoch_us(committed_at)
FROM history ORDER BY mod_revision, key
"""
REQUESTS: Final = "SELECT CAST(requests AS VARCHAR) FROM requests"


def unpack(archive: Path, directory: Path) -> dict[str, Any]:
    """Returns what clients were told."""
    with tarfile.open(archive) as tar:
        tar.extractall(directory, filter="data")
    for stored in directory.rglob("cluster.json"):
        stored.write_text(stored.read_text().replace(PLACEHOLDER, str(directory)))
    return json.loads((directory / "expected.json").read_text())


def shown(rows: list[list[Any]]) -> list[list[Any]]:
    """Releases up to 0.3 showed receipts among the rows of `HISTORY`."""
    return [row for row in rows if not re.search(rb"\.etcray/[0-9a-f]+-[0-9]+\Z", bytes.fromhex(row[0]))]


def keys_of(kv: Client) -> list[list[Any]]:
    return [
        [pair.key.hex(), pair.value.hex(), pair.create_revision, pair.mod_revision, pair.version, pair.lease]
        for pair in kv.range(b"\0", range_end=b"\0").kvs
    ]


def rows_of(kv: Client) -> list[list[Any]]:
    return [list(row) for row in kv.sql(HISTORY).fetchall()]


def compactions_of(kv: Client) -> list[list[Any]]:
    return [[revision, str(at)] for revision, at in kv.sql("FROM compactions", time_zone="UTC").fetchall()]


def auth_of(kv: Client) -> dict[str, Any]:
    roles = {name: kv.auth.role(name).permissions for name in kv.auth.roles()}
    return {
        "enabled": kv.auth.status().is_enabled,
        "users": {name: list(kv.auth.user(name).roles) for name in kv.auth.users()},
        "roles": {
            name: [[one.right, one.key.hex(), one.range_end.hex()] for one in permissions]
            for name, permissions in roles.items()
        },
    }


def _state(kv: Client) -> dict[str, Any]:
    return {"now": keys_of(kv), "leases": list(kv.leases()), "rows": rows_of(kv), "auth": auth_of(kv)}


def _make_certificate(folder: Path) -> ClientTlsOptions:
    """Self-signed, for 127.0.0.1, valid from 2000 to 9999."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "etcray test fixture")])
    valid = datetime.datetime(2000, 1, 1), datetime.datetime(9999, 12, 31)
    loopback = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), *valid)
    certificate = builder.add_extension(loopback, critical=False).sign(key, hashes.SHA256())
    folder.mkdir()
    pem = serialization.Encoding.PEM
    (folder / "cert.pem").write_bytes(certificate.public_bytes(pem))
    secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "key.pem").write_bytes(secret)
    return ClientTlsOptions(cert_file=str(folder / "cert.pem"), key_file=str(folder / "key.pem"))


def _write(kv: Client, rng: random.Random, count: int, lease: int) -> int:
    """Puts, deletes and transactions; returns the last revision."""
    for number in range(count):
        key, kind = f"/{rng.choice(('config', 'jobs'))}/{rng.randrange(40)}", rng.random()
        if kind < 0.15:
            kv.delete(key)
        elif kind < 0.3:
            kv.txn().then(Put(key, str(number)), Put(f"{key}/owner", "w1")).commit()
        else:
            kv.put(key, json.dumps({"number": number}), lease=lease if kind < 0.4 else 0)
    return kv.put(b"\0binary\xff", bytes(range(256))).revision


def _add_users(kv: Client) -> None:
    for user, password in PASSWORDS.items():
        kv.auth.add_user(user, password)
        kv.auth.add_role(user)
        kv.auth.grant_role(user, user)
    kv.auth.add_user("without-password")
    kv.auth.grant_permission("reader", "read", "/config/", prefix=True)
    kv.auth.enable()


def _defragment(cluster: Cluster, certificate: Path) -> None:
    credentials = grpc.ssl_channel_credentials(certificate.read_bytes())
    with grpc.secure_channel(cluster.endpoints[0].removeprefix("https://"), credentials) as channel:
        channel.unary_unary("/etcdserverpb.Maintenance/Defragment")(b"", timeout=60)


def _copy_while_paused(cluster: Cluster, source: Path, target: Path) -> None:
    """The files are then as SIGKILL would leave them."""
    status = cluster.status()
    processes = [status.supervisor.process_id, *(actor.process_id for actor in status.actors)]
    try:
        for process in processes:
            os.kill(process, signal.SIGSTOP)
        wait_for(lambda: all(map(stands_still, processes)) or None, "the pause of all actors")
        shutil.copytree(source, target)
    finally:
        for process in processes:
            os.kill(process, signal.SIGCONT)


def _serve(live: Path, copy: Path) -> dict[str, Any]:
    """Two runs of three members: the first without users, the second with them. A backup in each, and
    in the second also the objects of Ray programs and an export."""
    rng = random.Random(1)
    options = LaunchOptions(
        name=NAME,
        data_dir=str(live),
        listen="127.0.0.1:0",
        audit=1 << 24,
        backups=BackupOptions(str(live / "backups"), YEAR_SECONDS),
        quota_prefix=["/jobs/=1M"],
        client_tls=_make_certificate(live / "tls"),
        client_auth=ClientAuthOptions(bcrypt_cost=4),
    )
    with Cluster.launch_with(options) as cluster:
        cluster.wait_ready()
        with cluster.client(timeout=60) as kv:
            lease = kv.lease(YEAR_SECONDS).id
            kv.lease(YEAR_SECONDS)  # stays without keys
            compacted = _write(kv, rng, 100, lease)
            _write(kv, rng, 50, lease)
            kv.compact(compacted, physical=True)
            _defragment(cluster, live / "tls" / "cert.pem")
            rows_of(kv)
            cluster.backup(live / "backups")
    with Cluster.launch_with(options) as cluster:
        cluster.wait_ready()
        with cluster.client(timeout=60) as kv:
            _add_users(kv)
        with cluster.client(60, "root", PASSWORDS["root"]) as kv, objects.in_use(cluster, kv, live) as in_use:
            _write(kv, rng, 50, lease)
            backup = _state(kv)
            cluster.backup(live / "backups")
            with kv.duckdb(live / "export") as local:
                exported = [list(row) for row in local.sql(HISTORY).fetchall()]
            _write(kv, rng, 50, lease)
            requests = [row for (row,) in kv.sql(REQUESTS, time_zone="UTC").fetchall()]
            expected = {**_state(kv), "compactions": compactions_of(kv), "backup": backup}
            _copy_while_paused(cluster, live, copy)
    return {**expected, "requests": requests, "objects": in_use, "exported": exported}


def record(archive: Path) -> None:
    """With whichever etcray is installed."""

    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.mtime, entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, 0, "", ""
        return entry

    with tempfile.TemporaryDirectory() as directory:
        live, copy = Path(directory, "live"), Path(directory, "copy")
        live.mkdir()
        os.environ["ETCRAY_RUN_DIR"] = directory
        os.environ[objects.RECORDING] = "1"
        expected = _serve(live, copy)
        (copy / "expected.json").write_text(json.dumps(expected))
        for stored in copy.rglob("cluster.json"):
            stored.write_text(stored.read_text().replace(str(live), PLACEHOLDER))
        for log in copy.rglob("*.log"):  # they name temporary files of Ray
            log.write_text(re.sub(r'output="[^"]*"', 'output="worker.err"', log.read_text()))
        with tarfile.open(archive, "w:xz") as tar:
            for path in sorted(copy.iterdir()):
                tar.add(path, path.name, filter=anonymous)

"""The pages about secrets and the change feed, on one real cluster."""

import re
import shlex

import pytest

from tests.etcd_tools import require_etcdctl
from tests.examples.blocks import example
from tests.history.searching import files_with
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster

LEAKED = b"leaked-7f3a9c41"


def test_redaction_erasure_and_following(machine):
    require_etcdctl()
    machine.run(example("secrets.md", "--history-redact /secrets/"))
    assert "/secrets/db,put,\n" in machine.retry(example("secrets.md", "--format csv"))
    assert files_with(b"hunter2", machine.home / "etcray-data/default/history") == []

    told = machine.run(example("secrets.md", "history erase /app/token"))
    assert "erased 1 past value of /app/token, written before revision 5" in told
    assert "until you run: etcray compact --endpoints=127.0.0.1:2379 4\n" in told
    record = machine.run(f"etcray sql --format csv {shlex.quote(example('secrets.md', 'FROM erasures'))}")
    assert ",redact,/secrets/,,0\n" in record
    assert ",erase,/app/token,5,1\n" in record

    # The history loses its directory while the members still have the value.
    assert files_with(LEAKED, machine.home / "etcray-data")
    restart = "etcray down && rm -r etcray-data/default/history && etcray up --detach"
    told = machine.run(f"{restart} --history-redact /typo/ && etcray config set history-redact=/wrong/")
    assert re.findall("no key begins with '(.*?)'", told) == ["/typo/", "/wrong/"]
    assert "v1  (erased)" in machine.retry("etcray log /app/token")
    assert files_with(b"hunter2", machine.home / "etcray-data/default/history") == []
    assert "keeps no values under /secrets/" in machine.run("etcray history status")

    machine.run(example("secrets.md", "compact 4\netcray backup"))

    def remaining():
        return [name for name in files_with(LEAKED, machine.var) if not name.startswith("scripts/")]

    wait_for(lambda: not remaining() or None, lambda: f"the secret to leave {remaining()}")
    assert files_with(b"hunter2", machine.home / "backups")

    machine.run("etcray put /jobs/17/state queued && etcray put /jobs/17/state running && etcray compact 6")
    (machine.home / "consumer.py").write_text(example("sql.md", "position.txt"))
    consumer = machine.start("python consumer.py", until="queued -> running")
    log = machine.start(example("sql.md", "log --follow"), until=r"v2  running  \(was: queued\)")
    machine.run("etcray del /jobs/17/state")
    log.wait_for(r"deleted  \(was: running\)")
    log.interrupt()
    machine.retry("grep -q '^7 ' position.txt")
    consumer.kill()
    machine.run("etcray put /jobs/18/state queued")
    resumed = machine.start("python consumer.py", until="None -> queued")
    assert resumed.output.splitlines() == ["8 b'/jobs/18/state' None -> queued"]

"""Kubernetes' own tests of its storage layer, with a new etcray in place of each etcd that they start.

The Go module is downloaded and built at run time. They start hundreds of stores, so each is a `LocalServer`:
a real gateway and a real member, without Ray.
"""

import json
import shutil
import socketserver
import subprocess
import threading
from collections import Counter

import pytest

from etcray.testing import LocalServer

SECONDS = 1500
pytestmark = [
    pytest.mark.long(part="kubernetes"),
    pytest.mark.timeout(SECONDS),
    pytest.mark.skipif(not shutil.which("go"), reason="go is not on PATH"),
]

MODULE = "k8s.io/apiserver@v0.37.4"
ASK_FOR_A_STORE = """
	lender, err := net.Dial("tcp", os.Getenv("STORE_LENDER"))
	if err != nil { t.Fatal(err) }
	t.Cleanup(func() { lender.Close() })
	fmt.Fprintln(lender, t.Name(), cfg.WatchProgressNotifyInterval.Seconds())
	var endpoint string
	if _, err = fmt.Fscanln(lender, &endpoint); err != nil { t.Fatal(err) }
"""


class Lender(socketserver.StreamRequestHandler):
    """Each connection gets a store for as long as it stays open."""

    def handle(self):
        test, progress_seconds = self.rfile.readline().decode().split()
        self.server.stores[test.partition("/")[0]] += 1
        with LocalServer() as store:
            if float(progress_seconds):
                store._gateway.server.watches.hub._progress_seconds = float(progress_seconds)
            self.wfile.write(f"http://{store.endpoint}\n".encode())
            self.rfile.read()


@pytest.fixture(scope="module")
def module(tmp_path_factory):
    folder = tmp_path_factory.mktemp("apiserver")
    downloaded = json.loads(subprocess.check_output(["go", "mod", "download", "-json", MODULE], cwd=folder))
    subprocess.run(["cp", "-rT", "--no-preserve=mode", downloaded["Dir"], folder], check=True)
    starter = folder / "pkg/storage/etcd3/testserver/test_server.go"
    text = starter.read_text()
    begin, end = (text.rindex("\n", 0, text.index(name)) for name in ("StartEtcd(", "ClientTLSInfo"))
    text = text[:begin] + ASK_FOR_A_STORE + text[end:]
    text = text.replace("e.Server.Cluster().ClientURLs()", "[]string{endpoint}")
    starter.write_text(text.replace('":0"', '"127.0.0.1:0"'))
    return folder


@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.parametrize("package", ["etcd3", "cacher"])
def test_all_tests_of_a_package_pass(module, package, compacts, monkeypatch):
    if compacts:  # as often as the leader ever does
        monkeypatch.setattr("etcray.member.maintenance.pressure.MEMORY_BYTES_MAX", 0)
        monkeypatch.setattr("etcray_storage.mvcc.memory.freeable.MARK_BYTES", 1)
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Lender) as lender:
        lender.stores = Counter()
        threading.Thread(target=lender.serve_forever).start()
        monkeypatch.setenv("STORE_LENDER", f"127.0.0.1:{lender.server_address[1]}")
        command = ["go", "test", "-trimpath", "-vet=off", "-count=1", f"-timeout={SECONDS}s", "-v"]
        try:
            done = subprocess.run(
                command, cwd=module / "pkg/storage" / package, capture_output=True, text=True
            )
        finally:
            lender.shutdown()
    log = module / f"{package}.log"
    log.write_text(done.stdout + done.stderr)
    failed = [line.strip() for line in done.stdout.splitlines() if "--- FAIL" in line]
    assert done.returncode == 0, f"{failed or done.stderr}; the output is in {log}"
    passed = [test for test in lender.stores if f"--- PASS: {test} " in done.stdout]
    print(f"{package}: {len(passed)} tests passed on {lender.stores.total()} stores")
    assert len(passed) >= 40

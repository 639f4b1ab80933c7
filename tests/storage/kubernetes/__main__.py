"""Records recorded.jsonl anew; needs kube-apiserver and kubectl on PATH."""

import tempfile
from pathlib import Path

from etcray import Client
from tests.addons.console.served import served_console
from tests.storage.kubernetes.api_server import api_server
from tests.storage.kubernetes.scenario import play, save

if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as directory,
        served_console(Path(directory)) as cluster,
        api_server(Path(directory) / "kubernetes", cluster.address) as kubectl,
        Client([cluster.address], timeout=60.0) as client,
    ):
        save(play(kubectl, client))

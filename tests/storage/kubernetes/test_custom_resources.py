"""`log` and `diff` on objects that the API server stores as JSON."""

from __future__ import annotations

import json

import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from tests.addons.postgres.serving import serving
from tests.history.model import Model, open_store

KEY = "/registry/example.com/widgets/shop/w"


def widget(manager, size):
    entry = {"manager": manager, "time": f"2026-01-01T00:00:0{size}Z", "fieldsV1": {"f:spec": {"f:size": {}}}}
    metadata = {"name": "w", "namespace": "shop", "managedFields": [entry]}
    found = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "spec": {"size": size}}
    return json.dumps(found).encode()


@pytest.mark.slow
def test_log_names_the_manager_and_diff_shows_only_the_changed_field(tmp_path):
    manifest = '{"kind":"Pod","apiVersion":"v1","metadata":{"name":"p"}}'
    model, store = Model(), open_store(tmp_path)
    model.change({KEY.encode(): widget("creator", 1), b"/manifest": manifest.encode()})
    model.change({KEY.encode(): widget("resizer", 2)})
    store.append(model.batch(1, 3))
    with serving(store) as port:

        def run(*arguments):
            options = [*arguments, f"--endpoints={port.gateway.address}"]
            return CliRunner().invoke(app, options, catch_exceptions=False).stdout.splitlines()

        assert run("log", KEY)[0].endswith("Widget  by resizer  spec.size: 1 → 2")
        assert run("diff", "2", "3") == [f"~ {KEY}", "    spec.size: 1 → 2"]
        assert run("log", "/manifest")[0].endswith(manifest)
    store.close()

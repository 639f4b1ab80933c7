"""A `cluster.json` with `earlier_launches`, as commit 4ede0f04 wrote it after two starts without a quorum.

It still has format 1, because 0.3 ignores the field, and has to open the file after a rollback."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from msgspec.structs import replace

from etcray.config.settings import with_launch
from etcray.protocol.spec import ClientAuth
from etcray.runtime import state_file

FIXTURE = Path(__file__).with_name("cluster_format_1_earlier_launches.json")


def test_the_options_of_earlier_starts_are_read_and_applied(tmp_path: Path) -> None:
    shutil.copy(FIXTURE, tmp_path / state_file.FILE_NAME)
    spec = state_file.read(tmp_path)
    assert [one.options for one in spec.earlier_launches] == ["", '{"bcrypt_cost":12}']
    logged = replace(spec, launch_id=spec.earlier_launches[0].id, client_auth=ClientAuth())
    assert logged.client_auth.bcrypt_cost != 12
    assert with_launch(logged, spec.launch, is_complete=True).client_auth.bcrypt_cost == 12
    state_file.save(tmp_path, spec)
    assert json.loads((tmp_path / state_file.FILE_NAME).read_text())["format"] == 1

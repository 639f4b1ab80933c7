"""A setting that an earlier release would ignore is refused until the upgrade is finished."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from etcray.config.option_table import options_from
from etcray.config.settings import changed
from etcray.errors import CommandFailedError, OptionsError
from etcray.operations import reconfiguring
from etcray.protocol.spec import encode_spec
from etcray.runtime import inventory
from tests.cli.test_running_clusters import STATUS
from tests.config.test_spellings import NEW


@pytest.mark.parametrize(
    ("member_version", "given", "is_refused"),
    [
        ("0.3.0", "/config/=forever", True),
        ("0.3.0", "/cache/=2d", True),
        ("0.3.0", "/cache/=1d", False),
        ("0.3.0", "off", False),
        ("0.4.0", "/config/=forever", False),
    ],
)
def test_retention_by_prefix_needs_one_version_in_all_actors(
    monkeypatch: pytest.MonkeyPatch, member_version: str, given: str, is_refused: bool
) -> None:
    monkeypatch.setattr(reconfiguring.ray_runtime, "wait_for", lambda calls, seconds: calls)
    monkeypatch.setattr(reconfiguring.unmatched_prefixes, "_ask_leader", lambda prefixes, status: [])
    spec = changed(NEW, options_from({"history_retention_prefix": "/cache/=1d"}))
    change = Mock(return_value=(["changed"], ""))
    supervisor = SimpleNamespace(
        spec=SimpleNamespace(remote=lambda: encode_spec(spec)), change_settings=SimpleNamespace(remote=change)
    )
    status = replace(
        STATUS,
        members=(replace(STATUS.members[0], version=member_version),),
        supervisor=replace(STATUS.supervisor, version="0.4.0"),
    )
    options = options_from({"history_retention_prefix": given})
    if is_refused:
        with pytest.raises(CommandFailedError, match=r"nothing was changed: .* needs one version"):
            reconfiguring.reconfigure(supervisor, status, options, 1)
    else:
        assert reconfiguring.reconfigure(supervisor, status, options, 1) == ["changed"]
    assert change.called != is_refused


def reconfigured(monkeypatch: pytest.MonkeyPatch, version: str, **given: str) -> list[str]:
    """In a cluster of one version, whose keys are all under /cache/."""
    monkeypatch.setattr(reconfiguring.ray_runtime, "wait_for", lambda calls, seconds: calls)
    monkeypatch.setattr(
        reconfiguring.unmatched_prefixes, "_ask_leader", lambda prefixes, status: {*prefixes} - {"/cache/"}
    )
    supervisor = Mock()
    supervisor.spec.remote.return_value = encode_spec(NEW)
    supervisor.change_settings.remote.return_value = [], ""
    status = replace(
        STATUS,
        members=(replace(STATUS.members[0], version=version),),
        supervisor=replace(STATUS.supervisor, version=version),
    )
    return reconfiguring.reconfigure(supervisor, status, options_from(given), 1)


@pytest.mark.parametrize("given", ["/cache/=1d", "off"])
def test_a_cluster_of_0_3_is_not_sent_the_option(monkeypatch: pytest.MonkeyPatch, given: str) -> None:
    with pytest.raises(CommandFailedError, match=r"nothing was changed: .* the cluster runs 0\.3\.0"):
        reconfigured(monkeypatch, "0.3.0", history_retention_prefix=given)
    assert reconfigured(monkeypatch, "0.3.0", history_retention_age="1d") == []


def test_a_retention_that_matches_no_key_gets_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    (warning,) = reconfigured(monkeypatch, "0.4.0", history_retention_prefix="cache/=30s,/cache/=30s")
    assert "no key begins with 'cache/', so that retention" in warning


def test_a_wrong_word_for_no_limit_is_told_the_right_one(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(OptionsError, match="write forever"):
        reconfigured(monkeypatch, "0.4.0", history_retention_prefix="/config/=never")
    with pytest.raises(OptionsError, match="write off"):
        reconfigured(monkeypatch, "0.4.0", history_retention_age="forever")


@pytest.mark.slow
def test_a_new_backup_directory_must_be_shared(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def run(function: Any, arguments: dict[str, Any]) -> dict[str, Any]:
        """Node b misses every file."""
        assert "dead" not in arguments
        return {node: node == "b" or function(*one) for node, one in arguments.items()}

    monkeypatch.setattr(reconfiguring.ray_runtime, "wait_for", lambda calls, seconds: calls)
    monkeypatch.setattr(inventory, "run", run)
    supervisor, options = Mock(), options_from({"backup_dir": str(tmp_path)})
    supervisor.spec.remote.return_value = encode_spec(NEW)
    supervisor.change_settings.remote.return_value = [], ""

    def reconfigure(*nodes: str) -> None:
        members = tuple(replace(STATUS.members[0], ray_node=n, node=n, ready=n != "dead") for n in nodes)
        reconfiguring.reconfigure(supervisor, replace(STATUS, members=members), options, 1)

    with pytest.raises(OptionsError, match="written on a is missing on b"):
        reconfigure("a", "b", "c")
    assert not supervisor.change_settings.remote.called
    reconfigure("dead", "a", "c")
    assert supervisor.change_settings.remote.called
    assert not list(tmp_path.iterdir())

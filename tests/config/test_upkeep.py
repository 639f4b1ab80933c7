"""Quota and compaction as people ask for them."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcray.config.option_table import BLANK_SPEC, LaunchOptions
from etcray.config.options import merged
from etcray.errors import OptionsError
from etcray.protocol.spec import DEFAULT_UPKEEP, NO_UPKEEP, Upkeep
from etcray.support.quantities import OFF, Limit, with_fields

GIB = 1 << 30


def chosen(stored: Upkeep, quota: Limit, mode: str | None, retention: str | None) -> Upkeep:
    options = LaunchOptions(
        quota_backend_bytes=quota, auto_compaction_mode=mode, auto_compaction_retention=retention
    )
    return merged(with_fields(BLANK_SPEC, upkeep=stored), options, Path("/data")).upkeep


def test_a_new_cluster_has_etcds_quota_and_one_that_had_none_goes_on_without() -> None:
    assert chosen(DEFAULT_UPKEEP, None, None, None) == Upkeep(quota_bytes=2 * GIB)
    assert chosen(NO_UPKEEP, None, None, None) == NO_UPKEEP


def test_another_mode_needs_a_retention_if_one_is_stored() -> None:
    disabled = chosen(NO_UPKEEP, None, "revision", None)
    assert (disabled.keep_revisions, disabled.keep_seconds) == (0, 0)
    assert chosen(disabled, None, None, "5000") == Upkeep(keep_revisions=5000)
    with pytest.raises(OptionsError, match="needs --auto-compaction-retention"):
        chosen(Upkeep(keep_revisions=5), None, "periodic", None)


def test_what_is_not_said_stays() -> None:
    stored = Upkeep(quota_bytes=8 * GIB, keep_seconds=60)
    assert chosen(stored, None, None, None) == stored
    assert chosen(stored, OFF, None, None) == Upkeep(keep_seconds=60)
    assert chosen(stored, None, "revision", "1000") == Upkeep(quota_bytes=8 * GIB, keep_revisions=1000)
    assert chosen(stored, None, None, "auto") == Upkeep(quota_bytes=8 * GIB)
    assert (never := chosen(stored, None, None, "0")) == Upkeep(quota_bytes=8 * GIB, keeps_all=True)
    assert not chosen(never, None, "revision", None).compacts_when_needed
    assert chosen(DEFAULT_UPKEEP, None, "revision", None).compacts_when_needed


@pytest.mark.parametrize(("text", "seconds"), [("8", 8 * 3600), ("1h30m", 5400), ("5m0s", 300), ("45s", 45)])
def test_a_span_is_what_etcd_takes_it_for(text: str, seconds: int) -> None:
    assert chosen(DEFAULT_UPKEEP, OFF, "periodic", text) == Upkeep(keep_seconds=seconds)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((1 << 20, None, None), "at least 16M"),
        ((None, "daily", "1"), "periodic or revision"),
        ((None, None, "an hour"), "number of hours"),
        ((None, "revision", "1h"), "not a whole number"),
    ],
)
def test_what_makes_no_sense_is_refused(arguments: tuple[int, str, str], message: str) -> None:
    with pytest.raises(OptionsError, match=message):
        chosen(DEFAULT_UPKEEP, *arguments)

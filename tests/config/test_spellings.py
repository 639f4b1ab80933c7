"""A value means what its writer meant, or is refused with a spelling that works, in every source."""

from __future__ import annotations

import itertools
import json
import os
import re
import tempfile
from contextlib import suppress
from datetime import datetime, timedelta
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.cli.cluster.config_commands import parse_settings
from etcray.config import history_options
from etcray.config.option_table import OPTIONS, BackupOptions, options_from, value_of
from etcray.config.option_types import PREFIX_SIZES, PREFIXES, SWITCH
from etcray.config.sources import variable_of
from etcray.errors import OptionsError
from etcray.support.spellings import SWITCH_WORDS, parse_prefix
from etcray.support.times import parse_time
from tests.config.test_configuration import options
from tests.config.test_merge import NEW, applied

FEW = settings(max_examples=25, deadline=None)
PLAIN_PREFIXES = st.lists(st.from_regex(r"/[a-zé]{1,5}/?", fullmatch=True), min_size=2, max_size=4)


def from_file(text):
    with tempfile.NamedTemporaryFile("w") as file:
        print(text, file=file, flush=True)
        return options(f"--config-file={file.name}")


def meaning(name, text):
    """What the text would store, or the error. All sources must agree."""
    row = OPTIONS[name]

    def from_variable():
        with patch.dict(os.environ, {variable_of(name): text}):
            return options()

    found = set()
    for source in (
        from_variable,
        lambda: options(f"--{name}={text}"),
        lambda: from_file(f"{name}: {json.dumps(text)}"),
        lambda: options_from({row.keyword: text}),
        *[lambda: parse_settings([f"{name}={text}"])] * row.changeable,
    ):
        try:
            found.add(row.type.merge((), value_of(source(), row)))
        except OptionsError as error:
            found.add(str(error))
    (only,) = found
    return only


def advice_in(error):
    return re.findall(r"write '(.*?)'", error)


@pytest.mark.slow
@FEW
@given(PLAIN_PREFIXES, st.sampled_from([",", ", ", " , ", "\n", ",\r\n", ",\u00a0"]))
def test_space_around_items_is_not_part_of_them(prefixes, separator):
    meant = tuple(sorted(set(prefixes)))
    assert meaning("history-redact", separator.join(prefixes) + "\n") == meant
    quotas = separator.join(f"{prefix} = 1Ki" for prefix in prefixes)
    assert meaning("quota-prefix", quotas) == tuple((prefix, 1024) for prefix in meant)


@pytest.mark.slow
@FEW
@given(
    PLAIN_PREFIXES,
    st.sampled_from([" ", ";", "; ", "\t", "|"]),
    st.sampled_from(["{}", "{}*", "{}**", "^{}.*", '"{}"', "[{}]", "{}%"]),
    st.sampled_from(["history-redact", "follow-drop-values"]),
)
def test_both_spellings_in_the_refusal_of_a_prefix_work(prefixes, separator, form, name):
    text = separator.join(map(form.format, prefixes))
    likely, literal = advice_in(meaning(name, text))
    assert meaning(name, likely) == tuple(sorted(set(prefixes)))
    assert meaning(name, literal) == (text,)


@pytest.mark.parametrize("prefix", ["/tenants/[acme]/", "$SYS/", "/users/auth0|17/", "{user}:", "-secrets"])
def test_a_prefix_that_real_keys_have_is_accepted_with_a_warning(prefix):
    assert meaning("history-redact", prefix) == (prefix,)
    (warning,) = history_options.notes(applied(NEW, ("history-redact", prefix)))
    assert repr(prefix) in warning


def test_advice_never_cuts_a_prefix_before_its_last_name():
    marks = ["", *"[]{}|$^;*?'\" .", "${", "/"]
    for before, after, end in itertools.product(marks, marks, ("", "/", "/*")):
        try:
            advised = [parse_prefix(f"/tenants/{before}acme{after}{end}")]
        except OptionsError as error:
            advised = advice_in(str(error))
        for prefix in (one for text in advised for one in PREFIXES.merge((), PREFIXES.read(text))):
            assert re.match("/tenants/.*acme", prefix), (before, after, end)


PIECES = st.sampled_from([*"/ ,=*\\.-:%^\n019aeMGh", "x20", "off", "true", "9" * 30, "\u00b2", "\u200b"])
TEXTS = st.lists(PIECES | st.characters(codec="utf-8"), min_size=1, max_size=6).map("".join)


@given(TEXTS)
def test_any_stored_prefix_is_kept_and_can_be_written_as_it_is_shown(prefix):
    shown = PREFIXES.show([prefix])
    assert prefix in PREFIXES.merge((prefix,), PREFIXES.read("/other/"))
    assert PREFIXES.merge((), PREFIXES.read(shown)) == (prefix,)
    assert PREFIXES.merge((prefix,), PREFIXES.read(f"{shown}=off")) == ()
    assert PREFIX_SIZES.merge((), PREFIX_SIZES.read(f"{shown}=5")) == ((prefix, 5),)


def test_a_stored_mistake_gets_a_warning_and_can_be_removed_as_it_was_typed():
    spec = applied(NEW, ("history-redact", r"/a/\x2a, /my keys/"))
    (warning,) = history_options.notes(spec)
    assert "'/a/*'" in warning
    assert not list(history_options.notes(applied(spec, ("history-redact", "/a/*=off"))))


@given(TEXTS | st.integers() | st.floats() | st.booleans() | st.binary(max_size=3) | st.lists(TEXTS))
def test_every_option_refuses_a_value_or_reads_it_once_and_for_all(value):
    for row in OPTIONS.values():
        try:
            read = row.read(value)
        except OptionsError:
            continue
        assert row.read(json.loads(json.dumps(read))) == read, row.name


def test_no_option_takes_the_word_of_a_switch_for_a_name():
    for row in OPTIONS.values():
        for word in (*SWITCH_WORDS, "None", " OFF ", True, False):
            with suppress(OptionsError):
                if row.type is not SWITCH and row.name != "name":
                    assert row.read(word) in ("off", ("off",), "auto", "any", "0", 0), (row.name, word)
                    assert str(word).strip().lower() in ("off", "false", "no")


@given(st.integers(1, 999), st.integers(1, 4), st.sampled_from(["{}", "{}i", " {}B", "{}iB "]))
def test_sizes(count, power, form):
    for row in OPTIONS.values():
        if row.type.metavar == "BYTES":
            unit, size = form.format(" KMGT"[power]), count * 1024**power
            assert row.read(f"{count}{unit}") == row.read(f"{size:.15e}") == row.read(float(size)) == size
            assert row.read(f"{count}.5{unit.lower()}") == size + 1024**power // 2


@FEW
@given(st.integers(1, 99), st.sampled_from(["M", " M", "mo", " months", "y"]))
def test_months_are_never_minutes(count, unit):
    timed = [row.name for row in OPTIONS.values() if re.search("DURA|SECONDS|RETEN", row.type.metavar or "")]
    for pair in (*((name, f"{count}{unit}") for name in timed), ("auth-token", f"jwt,ttl={count}M")):
        with pytest.raises(OptionsError, match="no months") as refusal:
            applied(NEW, pair)
        assert OPTIONS["history-retention-age"].read(advice_in(str(refusal.value))[0]) >= count * 31 * 86_400
    with pytest.raises(ValueError, match="is no time"):
        parse_time(f"{count}{unit} ago", datetime.now())


@pytest.mark.parametrize(
    ("name", "text", "meant"),
    [
        ("backup-dir", "false", "off"),
        ("backup-every", "1H30M", 5400),
        ("history-retention-age", "2 weeks", 14 * 86_400),
        ("election-timeout", "1.1s", 1100),
        ("auth-token-ttl", "5m", 300),
        ("auth-token", "jwt, ttl = 1h", "jwt,ttl=1h"),
        ("cors", "private, https://a.example", "private,https://a.example"),
        ("transport-ports", "2380,2389", (2380, 2389)),
        ("transport", "Direct", "direct"),
        ("follow-cert", "~root/a.pem", os.path.expanduser("~root/a.pem")),
        ("follow", "[::1]", "[::1]"),
    ],
)
def test_other_spellings(name, text, meant):
    assert meaning(name, text) == meant


def test_values_of_python_and_yaml():
    python = {"history_redact": {b"/a/"}, "quota_prefix": {"/b/": 5}, "members_on": {"zone": "a"}}
    python |= {"cluster_id": 255, "backups": BackupOptions(False, timedelta(hours=1)), "tune": {"a": "9"}}
    assert options_from(python, is_command=True) == from_file(
        "history-redact: [/a/]\nquota-prefix:\n- /b/: 5\nmembers-on:\n- zone: a\n"
        "cluster-id: ff\nbackup-dir: off\nbackup-every: 1h\ntune: {a: 9}"
    )
    found = from_file("runtime-env: {config: {eager_install: false}, env_vars: {A: 010}}").runtime_env
    assert json.loads(found) == {"config": {"eager_install": False}, "env_vars": {"A": "010"}}


@pytest.mark.parametrize(
    ("source", "text", "message"),
    [
        (from_file, "history-redact:\n- /a/\n- secret:", "in quotes, as in 'secret:'"),
        (from_file, "history-redact:\n- /a/\n- #b", "an item is empty"),
        (from_file, "history-redact: {/a/: true}", "is read as a mapping"),
        (from_file, "history-redact: /secrets/*", "write '/secrets/'"),
        (from_file, "history-redact: secrets tokens", "write 'secrets,tokens'"),
        (from_file, "quota-prefix: /a/=1M /b/=2M", "write '/a/=1M,/b/'"),
        (from_file, "data-dir: [a, b]", "one value"),
        (from_file, "data-dir: $HOME/data", "not expanded"),
        (from_file, "backup-dir: s3:bucket", "s3://BUCKET"),
        (from_file, "leader-on: a b", "write 'a,b'"),
        (from_file, "history-redact:\n  -/secrets/", "write '/secrets/'"),
        (lambda text: options(*text.split()), "--history-redact --detach", "needs a value"),
        (lambda text: options(*text.split()), "--auto-tls false", "write '--auto-tls=false'"),
        (lambda text: parse_settings(text.split()), "backup-dir backup-keep=2", "needs a value"),
        (lambda text: parse_settings(text.split()), "backup-keep=1 backup-keep=2", "two values"),
    ],
)
def test_refusals(source, text, message):
    with pytest.raises(OptionsError, match=re.escape(message)):
        source(text)

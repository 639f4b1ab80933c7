"""No output has a secret of a URL: only the parts of a URL that are listed as public are shown."""

from __future__ import annotations

import json
import re
import string
import traceback
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote, quote_plus
from xml.sax.saxutils import escape

import pytest
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.config.settings import changes
from etcray.maps import MapError
from etcray.maps.folder import folders
from etcray.protocol.spec import BackupPlan, ClusterSpec, HistorySpec
from etcray_storage.files import urls
from etcray_storage.files.object_store import ObjectStore, ObjectStoreError
from tests.storage.backup.locations import RemoteLocation, on_object_stores, only_on
from tests.storage.backup.proxy import Request

pytestmark = pytest.mark.slow

MARK: Final = "Z"
"""Every run of letters and digits in a generated secret has this letter, and nothing public has it."""

_words = st.text(string.ascii_letters + string.digits, min_size=5, max_size=9).map(f"{MARK}{{}}".format)


def _secrets(punctuation: str) -> st.SearchStrategy[str]:
    pieces = st.tuples(_words, st.text(punctuation, max_size=2)).map("".join)
    return st.lists(pieces, min_size=1, max_size=3).map("".join)


class Url(NamedTuple):
    text: str
    public: list[str]
    secrets: list[str]


@st.composite
def secret_urls(draw: st.DrawFn) -> Url:
    """People paste secrets with and without escaping them."""
    written = draw(st.sampled_from([str, quote_plus]))
    scheme = draw(st.sampled_from([*urls.OBJECT_SCHEMES, "https", "S3"]))
    names = st.sampled_from(["sig", "client_secret", "se", "skoid", "X-Amz-Security-Token", "unheard_of"])
    hidden = draw(st.dictionaries(names, _secrets("+/=~._-:é"), max_size=3))
    public = draw(st.lists(st.sampled_from(["region=eu-1", "endpoint_override=[::1]:80"]), unique=True))
    options = draw(st.permutations([*public, *(f"{name}={written(one)}" for name, one in hidden.items())]))
    password = draw(st.none() | _secrets("+/=@:#"))
    user = "" if password is None else f"user:{written(password)}@"
    text = f"{scheme}://{user}bucket/day=1/path{'?' if options else ''}{'&'.join(options)}"
    return Url(text, ["bucket/day=1/path", *public], [*hidden.values(), *filter(None, [password])])


ENCODINGS: Final[list[Callable[[str], str]]] = [
    str,
    quote_plus,
    lambda text: quote(quote(text, safe=""), safe=""),
    lambda text: re.sub("%..", lambda code: code[0].lower(), quote(text)),
    lambda text: text.replace("+", " "),
    lambda text: escape(text, {"=": "&#61;"}),
    lambda text: json.dumps(text).replace("/", "\\/"),
]


@given(secret_urls())
def test_a_url_shows_all_that_is_public_and_nothing_else(url: Url) -> None:
    shown = urls.shown(url.text)
    assert MARK not in shown + urls.without_options(url.text)
    assert all(part in shown for part in url.public)
    assert (urls.HIDDEN in shown) == bool(url.secrets)
    assert urls.shown(shown) == shown
    assert MARK not in urls.shown(str(Path(url.text.replace("https", "s3"))))


@given(secret_urls(), st.sampled_from(ENCODINGS))
def test_an_error_keeps_its_reason_and_loses_its_secrets(url: Url, encoded: Callable[[str], str]) -> None:
    token = f"{MARK}-%2B{MARK}"  # the SDK got it from elsewhere
    echoes = [url.text, encoded(url.text), *map(encoded, url.secrets)]
    echoes += [f"'https://host/x?comp=list&token={token}'", f"PUT /x?upload_id={token}"]
    scrubbed = urls.scrubbed(", failed ".join([*echoes, "403 Forbidden"]), url.text)
    assert MARK not in scrubbed
    assert scrubbed.count("failed") == len(echoes)
    assert scrubbed.startswith(urls.shown(url.text))
    assert scrubbed.endswith("403 Forbidden")


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("/a?b=c@d", "/a?b=c@d"),
        ("gs://anonymous@b/x?scheme=http", "gs://anonymous@b/x?scheme=http"),
        ("s3://key:se/cret@b/x?region=r", "s3://***@b/x?region=r"),
        ("s3://key:se?cret@b/x", "s3://***"),
        ("s3://b/x?endpoint_override=me:secret@host", "s3://b/x?***"),
        ("s3://b/x?region=r?sig=secret", "s3://b/x?***"),
        (
            "abfs://box@account/x?sv=1&enable_tls=false&sig=secret",
            "abfs://box@account/x?enable_tls=false&***",
        ),
        ("abfs://box@account/x&sig=secret", "abfs://box@account/x?***"),
        ("abfs://host:80/x?client_secret=se@cret", "abfs://***"),
        ("https://token@host/x#secret", "https://***@host/x?***"),
    ],
)
def test_unusual_urls(url: str, shown: str) -> None:
    assert urls.shown(url) == shown


@pytest.mark.parametrize("option", ["BACKUP_DIR", "FROM_BACKUP", "FROM_SNAPSHOT"])
@pytest.mark.parametrize("scheme", ["abfs", "https"])
@pytest.mark.parametrize("nodes", ["1", "0"])
def test_config_show(tmp_path: Path, option: str, scheme: str, nodes: str) -> None:
    """Also of settings that are refused."""
    given = {f"ETCRAY_{option}": f"{scheme}://box/x?client_secret=Zsecret", "ETCRAY_NODES": nodes}
    result = CliRunner().invoke(app, ["config", "show", f"--data-dir={tmp_path}", "--json"], env=given)
    assert f"{scheme}://box/x?***" in result.output
    assert "Zsecret" not in f"{result.output}{result.exception}"


def test_a_new_secret_is_announced_as_a_change() -> None:
    def spec_with(secret: str) -> ClusterSpec:
        plan = BackupPlan(directory=f"abfs://box/x?sig={secret}", every_seconds=60, keep=1)
        history = HistorySpec(directory="h", backups=plan)
        return ClusterSpec(name="a", token="", cluster_id=1, members=(), gateways=(), history=history)

    assert list(changes(spec_with("old"), spec_with("old"))) == []
    assert list(changes(spec_with("old"), spec_with("new"))) == [
        "--backup-dir has other credentials now: abfs://box/x?***"
    ]


@on_object_stores
def test_whichever_request_is_refused(
    location: RemoteLocation, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """The refusal repeats the request. Arrow also prints errors itself."""
    url = location.url.replace("s3://", "s3://dummy-key:dummy-secret@")
    hidden = ["dummy-key", "dummy-secret", "upload_id", "sig=", "sig%3D", "2200-01-01"]
    hidden += re.findall(r"\w{6,}", urls.options_of(url).get("sig", ""))
    (file := tmp_path / "file").write_bytes(b"content")
    folder, proxy = folders.folder_in(url, "1" * 16), location.proxy

    def use_everything() -> None:
        store = ObjectStore(url)
        store.upload(file, name := "parts/x")
        store.tree()
        store.download(name, tmp_path / "copy")
        store.remove(name)
        folders.write(folder, name := f"_runs/{'1' * 13}-{'a' * 8}", b"rows")
        folders.read(folder, name, zlib.crc32(b"rows"))
        folders.remove_all(folders.folder_in(url, "2" * 16))

    def is_refused(request: Request) -> bool:
        """Arrow waits 15 s for a lease on Azure that it cannot release."""
        is_release = sum("comp=lease" in one.target for one in proxy.requests) > 1
        is_spared = is_release and "comp=lease" in request.target
        return (len(proxy.requests) == refused and not is_spared) or location.emulator.lacks(request)

    use_everything()
    proxy.refuses, errors = is_refused, []
    for refused in range(1, len(proxy.requests) + 1):  # noqa: B007
        proxy.requests.clear()
        try:
            use_everything()
        except (ObjectStoreError, MapError) as error:
            errors.append("".join(traceback.format_exception(error)))
    assert len(errors) >= 8
    told = "".join([*errors, *capfd.readouterr()])
    assert "refused /" in told
    assert [line for line in told.splitlines() if any(one in line for one in hidden)] == []


@only_on("s3")
@pytest.mark.parametrize("secret", ["Zwrong", "Zwrong/Zsecret", "/Zsecret", "Zwrong Zsecret"])
def test_a_wrong_or_unescaped_key(location: RemoteLocation, secret: str) -> None:
    with pytest.raises(ObjectStoreError) as raised:
        ObjectStore(location.url.replace("://", f"://Zkey-id:{secret}@")).tree()
    assert not re.search("Z(key|wrong|secret)", "".join(traceback.format_exception_only(raised.value)))

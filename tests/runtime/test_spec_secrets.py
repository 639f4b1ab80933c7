"""A cluster's token and the key of its CA do not pass through an unencrypted Ray in the clear."""

import pickle
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from etcray.protocol.spec import Authority, ClusterSpec, cluster_directory, decode_spec, encode_spec
from etcray.runtime import ray_runtime, spec_secrets, state_file
from etcray_storage.errors import DataDirectoryError
from tests.transport.stream_cluster import make_stream_spec

TOKEN, KEY = "the-token-of-the-cluster", "the-private-key-of-its-ca"


@pytest.fixture
def spec(tmp_path, monkeypatch):
    monkeypatch.setattr(spec_secrets, "_cached", {})
    return msgspec.structs.replace(
        make_stream_spec(tmp_path, 1), token=TOKEN, authority=Authority("cert", KEY), withholds_secrets=True
    )


def is_exposed(data):
    return TOKEN.encode() in data or KEY.encode() in data


def test_an_encoded_or_pickled_spec_is_completed_from_a_members_copy(spec, tmp_path):
    copy = tmp_path / spec.members[0].data_directory
    copy.mkdir(parents=True)
    state_file.save(copy, spec)
    (copy.parent / state_file.FILE_NAME).write_text("{truncated")
    assert not is_exposed(encode_spec(spec) + pickle.dumps(spec))
    assert decode_spec(encode_spec(spec)) == pickle.loads(pickle.dumps(spec)) == spec


def test_the_secrets_of_a_cluster_without_a_file_are_found_while_they_are_offered(spec):
    directory = Path(cluster_directory(spec))
    directory.mkdir(parents=True, exist_ok=True)
    with spec_secrets.offering(spec):
        assert [path.stat().st_mode & 0o777 for path in directory.iterdir()] == [0o600]
        assert pickle.loads(pickle.dumps(spec)) == spec
    assert not list(directory.iterdir())


def test_a_spec_whose_ca_the_log_has_replaced_gets_that_one(spec, monkeypatch):
    monkeypatch.setattr(spec_secrets, "_answers", lambda *_: ())
    state_file.make_directory(directory := Path(cluster_directory(spec)))
    state_file.save(directory, spec)
    assert decode_spec(encode_spec(msgspec.structs.replace(spec, authority=Authority("a", "b")))) == spec


def test_an_earlier_release_refuses_such_a_spec_and_reads_any_other(spec):
    with pytest.raises(msgspec.DecodeError, match="token"):
        msgspec.msgpack.decode(encode_spec(spec), type=ClusterSpec)
    plain = msgspec.structs.replace(spec, withholds_secrets=False)
    assert msgspec.msgpack.decode(encode_spec(plain), type=ClusterSpec) == plain
    assert pickle.loads(pickle.dumps(plain)) == plain


@pytest.mark.parametrize("holder", ["supervisor", "node", None])
def test_a_node_without_a_copy_fetches_the_secrets_encrypted(spec, tmp_path, monkeypatch, holder):
    directory, traffic = tmp_path / cluster_directory(spec), []
    directory.mkdir(parents=True, exist_ok=True)
    state_file.save(directory, msgspec.structs.replace(spec, token="of another cluster"))

    def remotely(where, function, *arguments):
        (directory / "remote").mkdir(exist_ok=True)
        if where == holder:
            state_file.save(directory / "remote", spec)
        traffic.append(function(*arguments))
        return traffic[-1]

    call = SimpleNamespace(remote=lambda function: remotely("supervisor", function, None))
    monkeypatch.setattr(ray_runtime, "own_actor_name", lambda: "")
    monkeypatch.setattr(ray_runtime, "find_actor", lambda _: SimpleNamespace(__ray_call__=call))
    monkeypatch.setattr(ray_runtime, "probed_nodes", lambda: [{"NodeID": "node"}])
    monkeypatch.setattr(ray_runtime, "run_on", remotely)
    monkeypatch.setattr(ray_runtime, "wait_for", lambda answers, seconds: answers)
    if holder is None:
        with pytest.raises(DataDirectoryError, match="no live Ray node has the secrets"):
            decode_spec(encode_spec(spec))
    else:
        assert decode_spec(encode_spec(spec)) == spec
    assert len(traffic) == {"supervisor": 1, "node": 2, None: 4}[holder]
    assert not is_exposed(b"".join(traffic))

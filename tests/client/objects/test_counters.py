"""The command ADD has the effects of the compare-and-swap that it replaces."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcray.client import AccessDeniedError, Client, CodecError, EtcrayError, InvalidRequestError
from etcray.client.core import calls, http2, steps
from etcray.client.objects import counters
from etcray.testing import LocalServer
from etcray_storage.errors import Code
from etcray_storage.proto.counter_pb2 import AddRequest
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from tests.client.objects.interleaving import World

KEY = "/etcray/counters/c/value"
NUMBERS = st.integers() | st.sampled_from([2**63 - 1, 2**63, -(2**63), 10**40 - 1, 10**300])
STORED = st.none() | NUMBERS.map(lambda n: b"%d" % n) | st.text(" +-_01x\n", max_size=4).map(str.encode)


def addition(key, amount, receipt, sequence, lease):
    request = AddRequest(key=key, amount=amount, receipt_key=receipt, sequence=sequence, lease=lease)
    return calls.add(calls.ADD_METHOD, request)


@settings(max_examples=150, suppress_health_check=list(HealthCheck))
@given(STORED, NUMBERS)
def test_any_stored_value_and_amount_give_what_python_gives(local, stored, amount):
    local.delete(KEY) if stored is None else local.put(KEY, stored)
    try:
        expected = amount + (0 if stored is None else int(stored))
    except ValueError:
        with pytest.raises(CodecError):
            local.counter("c").add(amount)
        assert local.get(KEY).value == stored
    else:
        assert local.counter("c").add(amount) == expected
        assert local.get(KEY).value == b"%d" % expected


def test_an_addition_is_one_request_and_an_ordinary_put(kv, request, monkeypatch):
    kv.counter("c").add(40)
    methods, call = [], kv._call
    view = kv.cached(KEY)
    with kv.watch(KEY, prev_kv=True) as watch:
        assert view.get(KEY).value == b"40"
        monkeypatch.setattr(
            kv, "_call", lambda one: methods.append(one.method.rpartition("/")[2]) or call(one)
        )
        assert kv.counter("c").add(2) == 42
        sent = [method for method in methods if method != "LeaseGrant"]
        assert view.get(KEY).value == b"42"
        event = next(watch)
    view.close()
    assert (event.value, event.kv.version, event.kv.lease) == (b"42", 2, 0)
    if request.node.callspec.params["server"] == "etcray":
        assert sent == ["Add"]
    else:
        assert sent[-2:] == ["Range", "Txn"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_each_addition_counts_once_when_only_some_gateways_know_the_command(local, seed, monkeypatch):
    monkeypatch.setattr(steps, "LACKING_SECONDS", 0.01)
    world, seen, call = World(local, seed, faults=0.5), [], local._call

    def through_any_gateway(one):
        if one.method.endswith("/Add") and world.random.random() < 0.4:
            raise InvalidRequestError(Code.UNIMPLEMENTED, "unknown service")
        return call(one)

    def add(context):
        for _ in range(8):
            seen.append((yield from counters.add(context, b"/c/", 1)))

    monkeypatch.setattr(local, "_call", through_any_gateway)
    for _ in range(3):
        world.start(add(world.context()))
    world.run()
    assert sorted(seen) == list(range(1, 25))
    assert local.get("/c/value").value == b"24"


@pytest.mark.parametrize(
    ("key", "receipt", "sequence"),
    [(b"", b"r", b"1"), (b"k", b"", b"1"), (b"k", b"k", b"1"), (b"k", b"r", b"")],
)
def test_a_malformed_addition_changes_nothing(local, key, receipt, sequence):
    with pytest.raises(InvalidRequestError):
        local._call(addition(key, 1, receipt, sequence, 0))
    assert not local.get_prefix("").kvs


@pytest.mark.slow
def test_an_addition_needs_to_read_and_write_both_keys():
    with LocalServer() as server, Client(server.endpoint) as kv:
        for user in ("root", "user"):
            kv.auth.add_user(user, "pw")
            kv.auth.add_role(user)
            kv.auth.grant_role(user, user)
        for right in ("read", "write", "readwrite"):
            kv.auth.grant_permission("user", right, f"{right}/", prefix=True)
        kv.auth.enable()
        with Client(server.endpoint, user="user", password="pw") as user:
            for denied in (b"read/k", b"write/k"):
                for key, receipt in ((denied, b"readwrite/r"), (b"readwrite/k", denied)):
                    with pytest.raises(AccessDeniedError):
                        user._call(addition(key, 1, receipt, b"1", 0))
            assert user._call(addition(b"readwrite/k", 7, b"readwrite/r", b"1", 0)) == b"1=7"


@pytest.mark.parametrize("status", ["400", "403", "404", "405", "502", "503"])
def test_an_http_error_of_a_proxy_ends_the_attempts_to_add_and_the_sum_is_exact(local, monkeypatch, status):
    def behind_proxy(self, block):
        fields = decode(self, block)
        is_addition = any(call.path.endswith("/Add") for call in self._calls.values())
        refused.extend([status] * is_addition)
        return {":status": status} if is_addition else fields

    refused, decode = [], http2.Http2._decode
    monkeypatch.setattr(http2.Http2, "_decode", behind_proxy)
    monkeypatch.setattr(local._objects.receipts, "lacks_until", {})
    assert local.counter("c").add() == local.counter("c").get() == 1
    assert refused == [status]


def test_any_type_of_integer_can_be_added(local):
    class Int64:
        """As NumPy's integers, it is no `int`."""

        def __index__(self):
            return 3

    assert local.counter("c").add(Int64()) == 3
    with pytest.raises(TypeError, match="not float"):
        local.counter("c").add(1.5)


def test_a_read_only_copy_refuses_every_command_of_a_counter_or_a_limiter(local, gateway, monkeypatch):
    monkeypatch.setattr(gateway.server.dispatcher, "is_read_only", True)
    addition = AddRequest(key=KEY.encode(), amount=1, receipt_key=b"receipt", sequence=b"1", ttl_ms=60_000)
    admission = AdmitRequest(key=b"window", rate=1, period_ms=60_000, cost=1)
    additions = [calls.add(method, addition) for method in (calls.ADD_METHOD, calls.ADD_WITH_TTL_METHOD)]
    for call in (*additions, calls.admit(admission)):
        with pytest.raises(EtcrayError, match="read-only copy"):
            local._call(call)
    assert not local.get_prefix("")

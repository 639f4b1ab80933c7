"""A dictionary's receipts stay out of its prefix wherever the store allows, and writes take effect once."""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from etcray.client import AccessDeniedError, Client, ExhaustedError, NotAnsweredError, Put
from etcray.client.core import steps
from etcray.client.objects import updates
from etcray_bench.etcd import EtcdCluster
from etcray_storage import errors
from etcray_storage.errors import Code
from etcray_storage.protocol import commands
from etcray_storage.protocol.own_keys import SHARED_RECEIPTS, is_receipt
from tests.client.objects.interleaving import World
from tests.gateway.serving import ServingGateway
from tests.suites import seeds

pytestmark = pytest.mark.slow

PREFIXES = (b"/a/", b"/a/in/", b"b-")


def add_one(context, prefix):
    def change(pair):
        return Put(prefix + b"n", b"%d" % (int(pair.value if pair else 0) + 1))

    return updates.update(context, prefix, prefix + b"n", change)


def write_with_faults(kv, seed):
    """Returns how much was added below each prefix."""
    world, added = World(kv, seed), dict.fromkeys(PREFIXES, 0)

    def write(context):
        for prefix in world.random.choices(PREFIXES, k=6):
            yield from add_one(context, prefix)
            added[prefix] += 1

    for context in [world.context(), world.context()] * 2:
        world.start(write(context))
    world.run()
    return {prefix + b"n": b"%d" % count for prefix, count in added.items() if count}


@pytest.mark.parametrize("seed", seeds(1, long=25))
def test_a_prefix_has_only_what_was_written_despite_lost_and_late_requests(kv, seed):
    start = kv.get_prefix("").revision + 1
    expected = write_with_faults(kv, seed)
    now = kv.get_prefix("")
    for revision in range(start, now.revision + 1):
        keys = {pair.key for pair in kv.get_prefix("", revision=revision)} - expected.keys()
        assert all(key.startswith(SHARED_RECEIPTS) and is_receipt(key) for key in keys)
    assert {pair.key: pair.value for pair in now if not is_receipt(pair.key)} == expected


@pytest.mark.parametrize("prefix", ["/", "/etcray/", "/etcray/receipts/"])
def test_a_dictionary_around_the_shared_receipts_can_be_cleared(kv, prefix):
    entries = kv.dict(prefix)
    kv.dict("other/")["k"] = entries["k"] = 1
    assert entries.snapshot() == {"k": 1}
    entries.clear()
    assert entries.snapshot() == {}


def test_a_receipt_that_another_client_wrote_does_not_pass_for_a_success(kv):
    entries = kv.dict("/a/")
    kv._objects.receipts.lease = (0, 0.0)  # an older lease might be replaced between the writes
    entries["k"] = 1
    for receipt in kv.get_prefix(SHARED_RECEIPTS):
        kv.put(receipt.key, "9" * 16 + "+", lease=receipt.lease)
    with pytest.raises(NotAnsweredError, match="another client has written"):
        entries["k"] = 2
    entries["k"] = 3
    assert entries["k"] == 3


def logged_in(context):
    context.has_login = True
    return context


class Store:
    """A user who may write `PREFIXES`, whose protocols run on a clock that the test moves."""

    def __init__(self, root, user):
        self.root, self.user, self.world = root, user, World(user, 0)
        self.context, self.sent = logged_in(self.world.context()), []

    def allow(self, is_allowed, prefix=SHARED_RECEIPTS):
        if is_allowed:
            self.root.auth.grant_permission("writer", "readwrite", prefix, prefix=True)
        else:
            self.root.auth.revoke_permission("writer", prefix, prefix=True)

    def set(self, prefix, after_txn=lambda: None):
        """Returns the methods that were called. `after_txn` may raise in place of an answer."""
        protocol, self.sent = steps.once(self.context, prefix, [], [Put(prefix + b"k", "")]), []
        resume, given = protocol.send, None
        while True:
            try:
                step = resume(given)
            except StopIteration:
                return self.sent
            resume, given = protocol.send, None
            if not isinstance(step, steps.Pause):
                self.sent.append(step.method.rpartition("/")[2])
                try:
                    given = self.user._call(step)
                    if self.sent[-1] == "Txn":
                        after_txn()
                except (AccessDeniedError, ExhaustedError, NotAnsweredError) as error:
                    resume, given = protocol.throw, error

    def receipts(self, prefix):
        return [pair.key for pair in self.root.get_prefix(prefix) if is_receipt(pair.key)]


@contextmanager
def restricted(address):
    with Client(address) as admin:
        for name in ("root", "writer"):
            admin.auth.add_user(name, name)
            admin.auth.add_role(name)
            admin.auth.grant_role(name, name)
        for prefix in PREFIXES:
            admin.auth.grant_permission("writer", "readwrite", prefix, prefix=True)
        admin.auth.enable()
    with (
        Client(address, user="root", password="root") as root,
        Client(address, user="writer", password="writer") as user,
    ):
        yield Store(root, user)


@pytest.fixture(params=["etcd", "etcray"])
def store(request, tmp_path):
    is_etcd = request.param == "etcd"
    with (
        EtcdCluster(tmp_path, members=1) if is_etcd else ServingGateway() as serving,
        restricted(serving.endpoints[0] if is_etcd else serving.address) as found,
    ):
        yield found


def test_receipts_follow_the_permissions_and_no_write_is_applied_twice(store):
    assert store.user._objects.has_login
    assert store.set(b"/a/") == ["Txn", "LeaseGrant", "Txn"]
    assert store.set(b"/a/") == store.set(b"b-") == ["Txn"]
    assert store.receipts("b-")
    assert not store.receipts(SHARED_RECEIPTS)

    store.allow(True)
    store.world.now += steps.LACKING_SECONDS
    assert store.set(b"/a/in/") == ["Txn", "LeaseGrant", "Txn"]
    assert store.set(b"/a/in/") == ["Txn"]

    def revoke_and_lose_the_answer():
        store.allow(False)
        raise NotAnsweredError(Code.UNAVAILABLE, "injected")

    with pytest.raises(NotAnsweredError):
        store.set(b"/a/in/", revoke_and_lose_the_answer)
    assert (store.root.get("/a/in/k").version, store.receipts("/a/in/")) == (3, [])
    store.set(b"/a/in/")  # the lease has a key that the user may no longer write
    assert store.set(b"/a/in/") == ["Txn"]
    assert store.root.get("/a/in/k").version == 5


def test_a_denied_write_moves_no_receipts_and_takes_no_lease_each_time():
    with ServingGateway() as serving, restricted(serving.address) as store:
        store.allow(True)
        store.set(b"/a/")
        for _ in range(2):
            with pytest.raises(AccessDeniedError):
                store.set(b"/denied/")
        assert store.sent == ["Txn", "Txn"]
        assert (store.set(b"/a/"), store.receipts("/a/")) == (["Txn"], [])


@pytest.mark.parametrize("seed", seeds(2, long=25))
def test_a_user_who_may_write_only_the_prefix_writes_once_despite_lost_requests(seed):
    with ServingGateway() as serving, restricted(serving.address) as store:
        store.root.auth.grant_permission("writer", "read", "", prefix=True)
        world = World(store.user, seed)

        def write(context):
            for _ in range(8):
                yield from add_one(context, b"/a/")

        for _ in range(3):
            world.start(write(logged_in(world.context())))
        world.run()
        assert int(store.root.get("/a/n").value) == 24


def test_a_full_quota_of_the_own_keys_stops_no_dictionary_and_a_full_prefix_can_be_cleared():
    with ServingGateway() as serving, Client(serving.address) as kv:
        quotas = commands.encode_prefix_quotas(commands.PrefixQuotas(((b"/etcray/", 1), (b"/a/", 500))))
        kinds = bytes([commands.CommandKind.PREFIX_QUOTAS])
        batch = commands.encode_batch(commands.Batch(commands.INTERNAL_SESSION, 0, 0, kinds, [quotas]))
        assert serving.call(lambda: serving.member.apply(batch)).errors == [0]
        entries = kv.dict("/a/")
        entries["k"] = 1
        with pytest.raises(ExhaustedError):
            entries["large"] = "x" * 500
        assert entries.snapshot() == {"k": 1}
        entries.clear()
        assert entries.snapshot() == {}


def test_a_write_that_is_applied_and_reported_as_too_large_is_not_repeated(local):
    def report_no_space():
        raise ExhaustedError(Code.RESOURCE_EXHAUSTED, errors.NO_SPACE.message)

    store = Store(local, local)
    store.context.has_login = False
    with pytest.raises(ExhaustedError):
        store.set(b"/a/", report_no_space)
    assert local.get("/a/k").version == 1

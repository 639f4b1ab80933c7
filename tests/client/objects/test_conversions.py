"""What the codecs convert on the way, and what they refuse instead of losing it."""

import dataclasses
import datetime as dt
import enum
import json
import pickle
import random
from decimal import Decimal
from functools import cached_property
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest

from etcray.client import CodecError
from etcray.client.objects import codecs
from etcray.maps import encoding


@dataclasses.dataclass
class Box:
    content: Any

    @cached_property
    def size(self):
        return 1


class Color(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 3


class Pair(NamedTuple):
    left: Any
    right: Any


@pytest.fixture(params=["objects", "map"])
def encode(request):
    if request.param == "map":
        return lambda value: encoding.encode(value, "json", {})
    return lambda value: codecs.encode(value, "json")


def nested(chance, leaves, wrappers):
    value = chance.choice(leaves)
    for _ in range(chance.randrange(4)):
        value = chance.choice(wrappers)(value)
    return value


WRAPPERS = [lambda one: [1, one], lambda one: (one,), lambda one: {"z": one, "a": None}]


def test_what_the_standard_encoder_takes_keeps_its_bytes():
    chance = random.Random(1)
    leaves = [1e22, 1e-7, -0.0, 2**70, "é\n\x7f", Level.HIGH, {1: 1, "1": 2, None: 3, 1.5: 4}]
    for _ in range(200):
        value = nested(chance, leaves, [*WRAPPERS, lambda one: Pair(one, 2)])
        assert codecs.encode(value, "json") == json.dumps(
            value, ensure_ascii=False, separators=(",", ":")
        ).encode("utf-8")


def test_msgspec_makes_each_value_again_from_what_comes_back(encode):
    chance = random.Random(2)
    for _ in range(50):
        span = dt.timedelta(microseconds=chance.randrange(-(10**15), 10**15))
        zone = chance.choice([None, dt.UTC, dt.timezone(dt.timedelta(minutes=chance.randrange(-900, 900)))])
        moment = dt.datetime(2026, 1, 1, tzinfo=zone) + span
        number, name = Decimal(chance.getrandbits(80)).scaleb(-9), UUID(int=chance.getrandbits(128))
        for leaf in (span, moment, moment.date(), moment.timetz(), number, name, Color.RED):
            assert msgspec.json.decode(encode(leaf), type=type(leaf)) == leaf
            value = nested(chance, [leaf, {leaf: leaf}], [*WRAPPERS, Box])
            assert encode(value) == msgspec.json.encode(value)


def test_what_would_be_lost_is_refused_at_any_depth(encode):
    class Moment(dt.datetime):
        pass

    chance, extended, cached = random.Random(3), Box(1), Box(1)
    extended.label = "no field"
    assert cached.size
    assert encode(cached) == b'{"content":1}'
    odd_zone = dt.timezone(dt.timedelta(seconds=61))
    times = [dt.datetime(2026, 1, 1, tzinfo=odd_zone), dt.time(tzinfo=ZoneInfo("CET")), Moment(2026, 1, 1)]
    for leaf in ({1}, b"x", Box, extended, {dt.date(2026, 1, 1): 1, "2026-01-01": 2}, *times):
        for _ in range(5):
            with pytest.raises(CodecError, match="convert it"):
                encode(nested(chance, [leaf], [*WRAPPERS, Box]))


@pytest.mark.slow
def test_times_of_pandas(encode):
    import pandas

    assert encode([pandas.Timestamp("2026-01-01", tz="UTC"), pandas.Timedelta(seconds=3)]) == (
        b'["2026-01-01T00:00:00Z","PT3S"]'
    )
    for value in (pandas.Timestamp(1), pandas.Timedelta(1), pandas.NaT):
        with pytest.raises(CodecError):
            encode(value)


@pytest.mark.slow
def test_models_of_pydantic(encode):
    pydantic = pytest.importorskip("pydantic")

    class Receipt(pydantic.BaseModel):
        sent_at: dt.datetime = pydantic.Field(alias="sentAt")
        link: pydantic.HttpUrl = pydantic.HttpUrl("https://example.org/")
        other: Any = None

    receipt = Receipt(sentAt=dt.datetime(2026, 1, 1, tzinfo=dt.UTC))
    assert Receipt.model_validate(json.loads(encode(Box(receipt)))["content"]) == receipt
    for other in (pydantic.SecretStr("word"), float("nan"), {"a", "b"}, object()):
        with pytest.raises(CodecError):
            encode(receipt.model_copy(update={"other": [other]}))


def test_any_exception_of_a_value_becomes_a_codec_error():
    class Stubborn:
        def __reduce__(self):
            raise OSError("no")

    with pytest.raises(CodecError, match="no; convert it"):
        codecs.encode(Stubborn(), "pickle")


@pytest.mark.long(part="ray-libraries")
def test_a_pickled_tensor_is_on_the_cpu():
    torch = pytest.importorskip("torch")

    class OnGpu(torch.Tensor):
        """Without a GPU, this stands in for a tensor whose pickle needs one."""

        __torch_function__ = torch._C._disabled_torch_function_impl
        device = torch.device("cuda")

        def __reduce_ex__(self, protocol):
            raise pickle.PicklingError("this would need a GPU")

    plain = torch.arange(6.0)
    tensors = [plain.as_subclass(OnGpu), torch.nn.Parameter(plain)]
    if torch.cuda.is_available():
        tensors += plain.cuda(), torch.nn.Parameter(plain.cuda()), plain.cuda().to_sparse()
    for tensor in tensors:
        for data in (codecs.encode([tensor], "pickle"), encoding.encode([tensor], "pickle", {})):
            (read,) = codecs.decode(data, "pickle", b"key")
            assert b"cuda" not in data
            assert read.to_dense().equal(plain)
            assert read.requires_grad == tensor.requires_grad
            assert isinstance(read, torch.nn.Parameter) == isinstance(tensor, torch.nn.Parameter)

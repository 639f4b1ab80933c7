"""A user's script, for a type checker only. In strict mode, each `ignore` must hide an error."""

from collections.abc import Generator
from functools import partial
from typing import Any, assert_type

from etcray import Cluster
from etcray.client import Range
from etcray.maps import MapError


def length(word: str) -> int:
    return len(word)


class Scorer:
    def __init__(self, scale: float = 1.0) -> None:
        self.scale = scale

    def __call__(self, words: list[str]) -> list[float]:
        return [self.scale * len(word) for word in words]


class Tagger:
    def __init__(self, path: str = "model.onnx") -> None:
        self.path = path

    def __call__(self, word: str) -> bool:
        return word.isupper()


class Describer:
    def __init__(self, path: str) -> None:
        self.path = path

    def __call__(self, words: list[str]) -> dict[str, list[int]]:
        return described(words)


def repeated(times: int, word: str) -> str:
    return times * word


def described(words: list[str]) -> dict[str, list[int]]:
    return {"length": [len(word) for word in words]}


async def asked(word: str, model: str = "small") -> int:
    return len(word + model)


async def embedded(words: list[str]) -> list[float]:
    return Scorer()(words)


async def tabled(words: list[str]) -> dict[str, list[int]]:
    return described(words)


class Asker:
    def __init__(self, model: str = "small") -> None:
        self.model = model

    async def __call__(self, word: str) -> str:
        return self.model + word


class Embedder:
    async def __call__(self, words: list[str]) -> list[float]:
        return await embedded(words)


def with_async_functions(cluster: Cluster, words: list[str]) -> None:
    assert_type(cluster.map(asked, words, name="a", concurrency=8, rate=0.5), list[int])
    assert_type(cluster.map(partial(asked, model="large"), words, name="a"), list[int])
    assert_type(cluster.map(asked, words, name="a", on_error="collect"), list[int | MapError])
    assert_type(cluster.map(Asker, words, name="a"), list[str])
    assert_type(cluster.map(Asker(), words, name="a"), list[str])
    assert_type(cluster.map(partial(Asker, "large"), words, name="a"), list[str])
    assert_type(cluster.map(Asker, words, name="a", on_error="collect"), list[str | MapError])
    assert_type(cluster.map(embedded, words, name="a", batch_size=8), list[float])
    assert_type(cluster.map(Embedder, words, name="a", batch_size=8), list[float])
    assert_type(
        cluster.map(embedded, words, name="a", batch_size=8, on_error="collect"), list[float | MapError]
    )
    assert_type(cluster.map(tabled, words, name="a", batch_size=8), list[Any])
    assert_type(cluster.imap(asked, words, name="a", rate=10), Generator[tuple[str, int], None, None])
    assert_type(cluster.imap(Asker, words, name="a"), Generator[tuple[str, str], None, None])
    assert_type(
        cluster.imap(Embedder, words, name="a", batch_size=8), Generator[tuple[str, float], None, None]
    )

    cluster.map(asked, [1], name="a")  # type: ignore
    cluster.map(asked, words, name="a", batch_size=8)  # type: ignore
    cluster.map(asked, words, name="a", rate="fast")  # type: ignore


def main(words: list[str]) -> None:
    cluster = Cluster.launch(nodes=1, quota_backend_bytes="8G", history=False)
    assert_type(cluster.map(length, words, name="a", key=lambda word: word.lower()), list[int])
    assert_type(cluster.map(length, words, name="a", on_error="collect"), list[int | MapError])
    assert_type(cluster.map(Scorer, words, name="a", batch_size=8), list[float])
    assert_type(cluster.map(partial(Scorer, 2), words, name="a", batch_size=8), list[float])
    assert_type(cluster.map(described, words, name="a", batch_size=8), list[Any])
    assert_type(cluster.imap(length, words, name="a"), Generator[tuple[str, int], None, None])

    tagger = partial(Tagger, "other.onnx")
    assert_type(cluster.map(Tagger, words, name="a"), list[bool])
    assert_type(cluster.map(tagger, words, name="a"), list[bool])
    assert_type(cluster.map(tagger, words, name="a", on_error="collect"), list[bool | MapError])
    assert_type(cluster.imap(tagger, words, name="a"), Generator[tuple[str, bool], None, None])
    assert_type(
        cluster.map(Scorer, words, name="a", batch_size=8, on_error="collect"), list[float | MapError]
    )
    assert_type(cluster.map(partial(Describer, "model.onnx"), words, name="a", batch_size=8), list[Any])
    assert_type(cluster.map(partial(repeated, 2), words, name="a"), list[str])
    print(cluster.client().txn().then(Range("a")).commit().responses[0].kvs)

    cluster.map(Tagger, [1], name="a")  # type: ignore
    cluster.map(length, words)  # type: ignore
    cluster.map(length, words, name="a", batch_size=8)  # type: ignore
    cluster.map(length, words, name="a", on_error="ignore")  # type: ignore
    cluster.map(length, [1], name="a")  # type: ignore
    cluster.map(length, words, name="a", retrys=1)  # type: ignore
    cluster.imap(length, words, name="a", retrys=1)  # type: ignore
    Cluster.launch(histroy=False)  # type: ignore

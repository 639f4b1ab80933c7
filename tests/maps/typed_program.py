"""A user's script, for a type checker only. In strict mode, each `ignore` must hide an error."""

from collections.abc import Generator
from functools import partial
from typing import Any, assert_type

from etcray import Cluster
from etcray.maps import MapError


def length(word: str) -> int:
    return len(word)


class Scorer:
    def __init__(self, scale: float = 1.0) -> None:
        self.scale = scale

    def __call__(self, words: list[str]) -> list[float]:
        return [self.scale * len(word) for word in words]


def described(words: list[str]) -> dict[str, list[int]]:
    return {"length": [len(word) for word in words]}


def main(words: list[str]) -> None:
    cluster = Cluster.launch(nodes=1, quota_backend_bytes="8G", history=False)
    assert_type(cluster.map(length, words, name="a", key=lambda word: word.lower()), list[int])
    assert_type(cluster.map(length, words, name="a", on_error="collect"), list[int | MapError])
    assert_type(cluster.map(Scorer, words, name="a", batch_size=8), list[float])
    assert_type(cluster.map(partial(Scorer, 2), words, name="a", batch_size=8), list[float])
    assert_type(cluster.map(described, words, name="a", batch_size=8), list[Any])
    assert_type(cluster.imap(length, words, name="a"), Generator[tuple[str, int], None, None])

    cluster.map(length, [1], name="a")  # type: ignore
    cluster.map(length, words, name="a", retrys=1)  # type: ignore
    cluster.imap(length, words, name="a", retrys=1)  # type: ignore
    Cluster.launch(histroy=False)  # type: ignore

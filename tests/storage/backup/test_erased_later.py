"""A restore finds exactly the keys whose values at its revision were erased later."""

from __future__ import annotations

import random
from contextlib import closing

import pytest

from etcray_storage.backup.erased import keys_erased_later
from etcray_storage.history.erasures import Erasure
from tests.history.model import KEYS, Model, open_store


@pytest.mark.slow
def test_the_keys_are_those_whose_values_an_erasure_removes(tmp_path):
    choose, model, counts = random.Random(1), Model(), set()
    model.grow(choose, 30)
    with closing(open_store(tmp_path)) as store:
        store.append(model.batch(1, model.revision))
        store.seal()
        parts = store.manifest.parts
    for _ in range(20):
        revision, through = sorted(choose.sample(range(2, model.revision + 1), 2))
        key, is_prefix, before = choose.choice(KEYS), choose.random() < 0.7, choose.randint(2, through + 1)
        erasure = Erasure(id=1, kind="erase", key=key, is_prefix=is_prefix, before=before, revision=through)
        expected = {
            row.key
            for row in model.state(revision).values()
            if (row.key.startswith(key) if is_prefix else row.key == key)
            and row.main < before
            and model.state(through).get(row.key) != row
        }
        assert set(keys_erased_later(tmp_path, parts, parts, [erasure], revision)) == expected
        counts.add(len(expected))
    assert {0, 1} <= counts

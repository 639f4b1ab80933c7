"""Ray's pickle of an actor's class loads in a version that has other methods."""

import asyncio

import ray
from ray import cloudpickle

from etcray.runtime.actor_classes import portable


def prepare(actor_class):
    actor_class.is_prepared = True


class Actor:
    @ray.method(concurrency_group="peers")
    def add(self, first, second=0):
        return first + second

    async def echo(self, value):
        return value

    def _private(self):
        pass


def test_a_portable_class_loads_without_one_of_its_methods(monkeypatch):
    pickled = cloudpickle.dumps(ray.remote(portable(Actor, prepare)).__ray_metadata__.modified_class)
    monkeypatch.delattr(Actor, "_private")
    loaded = cloudpickle.loads(pickled)
    assert (loaded.__name__, loaded.add.__ray_concurrency_group__) == ("Actor", "peers")
    assert (loaded().add(1, second=2), asyncio.run(loaded().echo(4))) == (3, 4)
    assert loaded.is_prepared
    monkeypatch.delitem(globals(), "prepare")
    assert cloudpickle.loads(pickled)().add(1) == 1

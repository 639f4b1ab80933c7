"""Folding on generated incidents, in which the true cause of each change is known."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from itertools import count
from random import Random

import pytest

from tests.addons.console.browser import Page

pytestmark = pytest.mark.long(part="console")

CONTROLLER = "kube-controller-manager"
KINDS = ("Deployment", "StatefulSet", "DaemonSet")


class Workload:
    """A workload and its controllers. Each action yields the user's change, and then its consequences."""

    def __init__(self, kind, rng):
        self.kind, self.rng, self.numbers = kind, rng, count()
        self.top = self.new(kind, None)
        self.owner = self.new("ReplicaSet", self.top) if kind == "Deployment" else self.top
        self.pods = [self.new("Pod", self.owner, ordinal) for ordinal in range(3)]

    def new(self, kind, owner, ordinal=0):
        uid = f"{self.kind}-{next(self.numbers)}"
        return {"full_kind": kind, "uid": uid, "owner_uid": owner and owner["uid"], "name": f"web-{ordinal}"}

    def create_pod(self, ordinal):
        self.pods.insert(ordinal, pod := self.new("Pod", self.owner, ordinal))
        yield row(pod, "created", CONTROLLER)
        yield row(pod, "changed", None, "spec.nodeName")

    def remove_pod(self, ordinal):
        pod = self.pods.pop(ordinal)
        if self.rng.random() < 0.7:
            yield row(pod, "changed", None, "metadata.deletionTimestamp")
            yield row(pod, "changed", None, "metadata.deletionGracePeriodSeconds")
        yield row(pod, "deleted", None)

    def label(self):
        yield row(self.top, "changed", "kubectl-label", "metadata.labels.team")

    def delete_by_hand(self):
        ordinal = self.rng.randrange(len(self.pods))
        yield from self.remove_pod(ordinal)
        yield from self.create_pod(ordinal)

    def scale(self):
        old, new = len(self.pods), self.rng.randint(1, 5)
        if self.kind == "DaemonSet" or old == new:
            return
        yield row(self.top, "changed", "kubectl", "spec.replicas", old, new)
        if self.kind == "Deployment":
            yield row(self.owner, "changed", CONTROLLER, "spec.replicas", old, new)
        for ordinal in range(old, new):
            yield from self.create_pod(ordinal)
        for ordinal in reversed(range(new, old)):
            yield from self.remove_pod(ordinal)

    def roll_out(self):
        yield row(self.top, "changed", "helm", "spec.template.spec.containers[name=web].image")
        old = self.owner
        if self.kind == "Deployment":
            self.owner = self.new("ReplicaSet", self.top)
            yield row(self.owner, "created", CONTROLLER)
        for done, ordinal in enumerate(reversed(range(len(self.pods)))):
            if self.kind == "Deployment":
                yield row(old, "changed", CONTROLLER, "spec.replicas", ordinal + 1, ordinal)
                yield row(self.owner, "changed", CONTROLLER, "spec.replicas", done, done + 1)
            yield from self.remove_pod(ordinal)
            yield from self.create_pod(ordinal)

    def delete_replica_set(self):
        if self.kind == "Deployment":
            yield row(self.owner, "deleted", None)
            self.owner = self.new("ReplicaSet", self.top)
            yield row(self.owner, "created", CONTROLLER)
            for ordinal in range(len(self.pods)):
                yield from self.remove_pod(ordinal)
                yield from self.create_pod(ordinal)

    def story(self):
        """Yields each row with the action that caused it."""
        actions = [self.label, self.delete_by_hand, self.scale, self.roll_out, self.delete_replica_set]
        for number, action in enumerate(self.rng.choices(actions, k=8)):
            yield from (((self.kind, number), one) for one in action())


def row(what, action, manager, path="", old="a", new="b"):
    fields = [{"path": path, "old": str(old), "new": str(new)}] if path else []
    return what | {"entry": "change", "action": action, "manager": manager, "fields": fields}


def folded(page, rows, seconds_apart):
    """The positions of the rows in each group."""
    for place, one in enumerate(rows):
        one.update(
            mod_revision=place + 1,
            committed_at=datetime.fromtimestamp(place * seconds_apart, UTC).isoformat(),
        )
    return page.run(f"""import("/console/areas/time/folding.js").then(({{ fold }}) => fold({json.dumps(rows)})
        .map((group) => [group.row, ...group.folded].map((one) => one.mod_revision - 1)))""")


def test_each_action_is_one_group_with_only_its_own_consequences(page: Page) -> None:
    for seed in range(30):
        rng, rows, expected = Random(seed), [], {}
        stories = [list(Workload(kind, rng).story()) for kind in KINDS]
        while any(stories):
            cause, one = rng.choice([story for story in stories if story]).pop(0)
            expected.setdefault(cause, []).append(len(rows))
            rows.append(one)
        assert folded(page, rows, 0.2) == list(expected.values()), seed


def test_a_change_to_which_no_controller_reacts_explains_no_later_deletion(page: Page) -> None:
    for kind in KINDS:
        workload = Workload(kind, Random(1))
        rows = [next(workload.roll_out()), next(workload.delete_by_hand())]
        assert folded(page, rows, 30) == [[0], [1]], kind

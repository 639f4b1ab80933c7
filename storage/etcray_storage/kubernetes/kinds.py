# etcray: pure
"""The names of kinds: in the API server's keys, and as kubectl accepts them."""

from __future__ import annotations

import re
from functools import cache
from typing import Final, NamedTuple

from etcray_storage.kubernetes.table import table

KEY_ROOT: Final = r"/(?:registry|kubernetes\.io)/"
KEY: Final = KEY_ROOT + r"(?:([^/]*\.[^/]*)/)?(services/specs|services/endpoints|[^/]+)/(?:([^/]+)/)?[^/]+$"
"""The API server's keys: its prefix, the group of a custom resource, the resource, a namespace, the name."""

COMPACTION_KEY: Final = b"compact_rev_key"
"""The API servers write this key every five minutes, to agree on which of them compacts."""

DEFINITION: Final = "CustomResourceDefinition"

_STORED_AS_JSON: Final = {DEFINITION: "apiextensions.k8s.io", "APIService": "apiregistration.k8s.io"}
_IRREGULAR: Final = {
    "services/specs": "Service", "services/endpoints": "Endpoints", "minions": "Node",
    "controllers": "ReplicationController", "ingress": "Ingress",
}  # fmt: skip
_SHORT_NAMES: Final = {
    "cj": "CronJob", "cm": "ConfigMap", "crd": DEFINITION, "crds": DEFINITION,
    "csr": "CertificateSigningRequest", "deploy": "Deployment", "ds": "DaemonSet", "ep": "Endpoints",
    "ev": "Event", "hpa": "HorizontalPodAutoscaler", "ing": "Ingress", "ip": "IPAddress",
    "limits": "LimitRange", "netpol": "NetworkPolicy", "no": "Node", "ns": "Namespace", "pc": "PriorityClass",
    "pdb": "PodDisruptionBudget", "po": "Pod", "pv": "PersistentVolume", "pvc": "PersistentVolumeClaim",
    "quota": "ResourceQuota", "rc": "ReplicationController", "rs": "ReplicaSet", "sa": "ServiceAccount",
    "sc": "StorageClass", "sts": "StatefulSet", "svc": "Service", "vac": "VolumeAttributesClass",
}  # fmt: skip
_VERSION: Final = re.compile(r"^v\d+((alpha|beta)\d+)?(\.|$)")


class Kind(NamedTuple):
    group: str
    name: str
    """This is empty if only the key is known, and the resource is not built in."""
    resource: str
    """The plural in the key, if the key has the API server's form."""

    @property
    def is_built_in(self) -> bool:
        return self.group in _built_in_groups()

    @property
    def full_name(self) -> str:
        """A name that tells it from every other kind, such as `Service` or `Service.serving.knative.dev`."""
        return (
            self.name
            if self.is_built_in and self.name
            else f"{self.name or self.resource}.{self.group}".rstrip(".")
        )

    def is_called(self, text: str, short_names: tuple[str, ...] = ()) -> bool:
        """Whether kubectl would take `NAME[.VERSION][.GROUP]` for it. A built-in kind has the first claim to
        a name without a group."""
        name, dot, rest = text.lower().partition(".")
        if not (self.has_name(name) or name in short_names):
            return False
        if not dot:
            return self.is_built_in or name not in built_in_names()
        group = _VERSION.sub("", rest)
        groups = _groups_by_kind().get(self.name, {self.group}) if self.is_built_in else {self.group}
        return any(f"{one}.".startswith(f"{group}.") for one in groups)

    def has_name(self, name: str) -> bool:
        """`name` is in lower case, and has no group."""
        if self.is_built_in and built_in_names().get(name) == self.name:
            return True
        if not self.name:
            return self.resource in (name, plural(name))
        return bool(name) and name in (self.name.lower(), plural(self.name), self.resource)


def plural(kind: str) -> str:
    return re.sub("(?<=[^aeiou])y$", "ie", re.sub("(s|x|ch|sh)$", r"\1e", kind.lower())) + "s"


@cache
def kinds_by_resource() -> dict[str, str]:
    """The built-in kinds, by their part of a key."""
    return _IRREGULAR | {plural(kind): kind for kind in table().kinds}


@cache
def built_in_names() -> dict[str, str]:
    """The built-in kinds, by their singular, plural and short names."""
    return _SHORT_NAMES | {name: kind for kind in _groups_by_kind() for name in (kind.lower(), plural(kind))}


@cache
def _groups_by_kind() -> dict[str, set[str]]:
    groups = {kind: {group} for kind, group in _STORED_AS_JSON.items()}
    for api_version, kind in map(str.split, table().versioned_kinds):
        groups.setdefault(kind, set()).add(api_version.rpartition("/")[0])
    return groups


@cache
def _built_in_groups() -> frozenset[str]:
    return frozenset().union(*_groups_by_kind().values())

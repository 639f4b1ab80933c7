"""The manifest for Kubernetes is what KubeRay's resource allows, and its command is one of ours."""

from __future__ import annotations

import gzip
import json
import shlex
from pathlib import Path
from typing import Any

import jsonschema
import pytest
import yaml
from typer.testing import CliRunner

import etcray.launching
from etcray.cli.main import app

MANIFEST = Path(etcray.launching.__file__).with_name("kuberay.yaml")
SCHEMA = Path(__file__).with_name("raycluster_v1.json.gz")


def strict(schema: Any) -> Any:
    """Kubernetes drops what a resource does not have; a manifest should not say it."""
    if isinstance(schema, list):
        return [strict(one) for one in schema]
    if not isinstance(schema, dict):
        return schema
    stricter = {name: strict(value) for name, value in schema.items()}
    is_open = schema.get("x-kubernetes-preserve-unknown-fields") or "additionalProperties" in schema
    if schema.get("type") == "object" and isinstance(schema.get("properties"), dict) and not is_open:
        stricter["additionalProperties"] = False
    return stricter


@pytest.fixture(scope="module")
def documents() -> list[dict[str, Any]]:
    return list(yaml.safe_load_all(MANIFEST.read_text()))


def test_the_ray_cluster_is_one_for_kuberay(documents: list[dict[str, Any]]) -> None:
    schema = strict(json.loads(gzip.decompress(SCHEMA.read_bytes())))
    schema["properties"]["metadata"] = {"type": "object"}
    (cluster,) = [one for one in documents if one["kind"] == "RayCluster"]
    jsonschema.validate(cluster, schema)
    cluster["spec"]["workerGroupSpecs"][0]["template"]["spec"]["hostnames"] = "wrong"
    with pytest.raises(jsonschema.ValidationError, match="hostnames"):
        jsonschema.validate(cluster, schema)


def test_each_worker_has_a_disk_and_a_name_of_its_own(documents: list[dict[str, Any]]) -> None:
    claims = {one["metadata"]["name"] for one in documents if one["kind"] == "PersistentVolumeClaim"}
    (cluster,) = [one for one in documents if one["kind"] == "RayCluster"]
    pods = [group["template"]["spec"] for group in cluster["spec"]["workerGroupSpecs"]]
    assert {pod["volumes"][0]["persistentVolumeClaim"]["claimName"] for pod in pods} == claims
    assert {pod["hostname"] for pod in pods} == claims
    assert len(claims) == 3


def test_the_command_that_starts_etcray_is_understood(documents: list[dict[str, Any]]) -> None:
    (cluster,) = [one for one in documents if one["kind"] == "RayCluster"]
    (head,) = cluster["spec"]["headGroupSpec"]["template"]["spec"]["containers"]
    shell = shlex.split(head["lifecycle"]["postStart"]["exec"]["command"][-1])
    command = (
        next(word for word in shell if "etcray up" in word).partition("until etcray ")[2].partition(";")[0]
    )
    # An impossible number of members is complained of after all options were understood.
    done = CliRunner().invoke(app, [*shlex.split(command), "--nodes", "2"])
    assert "--nodes must be one of" in str(done.exception)

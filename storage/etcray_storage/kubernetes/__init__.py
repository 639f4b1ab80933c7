"""Kubernetes objects as the API server stores them, decoded to the JSON that kubectl shows.

The API server stores its built-in kinds as protobuf: the bytes `k8s\\0`, then an envelope with the API
version, the kind and the object. Protobuf has numbers in place of names, so `table` holds the names and types
of all fields, in `table.json`, which .build/kubernetes_table.py generates. `decoding` reads a value with it.

Any client can write any bytes, so decoding never raises, and its depth is limited. A field that the table
lacks appears under its number. In an object of an unknown kind, only `metadata` has field names.

`kinds` knows the names of kinds, `managers` infers who made a change, and `digest` summarizes a value for
searches. `masking` says what a Secret is, and hides its values.
"""

from etcray_storage.kubernetes.decoding import MAGIC, identity_json, object_json

__all__ = ["MAGIC", "identity_json", "object_json"]

"""Kubernetes objects in the history, compared with what kubectl shows.

`scenario` changes objects through a real kube-apiserver (`api_server`), and records each stored value with
kubectl's JSON for it. `test_live` does so in `.ci/long`, where kube-apiserver and kubectl are on PATH
(conda-forge has them as kubernetes-server and kubernetes-client). The other tests use `recorded.jsonl`,
which `python -m tests.storage.kubernetes` records anew.
"""

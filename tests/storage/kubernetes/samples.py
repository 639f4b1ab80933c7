"""Protobuf that kube-apiserver does not write today: of later versions, damaged or hostile."""

from __future__ import annotations


def varint(number):
    number &= (1 << 64) - 1
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, content):
    if isinstance(content, int):
        return varint(number << 3) + varint(content)
    return varint(number << 3 | 2) + varint(len(content)) + content


def stored(api_version, kind, content):
    return b"k8s\0" + field(1, field(1, api_version.encode()) + field(2, kind.encode())) + field(2, content)


def _case(api_version, kind, content, rest):
    head = {"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}}
    return stored(api_version, kind, field(1, field(1, b"a")) + content), head | rest


def nested(depth):
    content = field(1, 1)
    for _ in range(depth):
        content = field(2, content)
    return stored("v9", "Deep", content)


CASES = {
    "unknown fields": _case(
        "apps/v1",
        "Deployment",
        field(2, field(1, 3) + field(90, b"new") + field(91, -5) + field(92, b"") + field(93, 0)),
        {"spec": {"replicas": 3, "selector": None, "90": "new", "91": -5}},
    ),
    "unknown kind": _case(
        "example.com/v9",
        "Future",
        field(2, field(1, b"ten bytes.") + field(2, b"\xff\xff"))
        + field(3, b"x")
        + field(3, b"y")
        + field(3, 7),
        {"2": {"1": "ten bytes.", "2": "//8="}, "3": ["x", "y", 7]},
    ),
    "another wire type": _case("v1", "Secret", field(3, 7) + field(5, b"yes"), {"3": 7, "5": "yes"}),
    "a damaged part": _case("v1", "Pod", field(2, b"\x0a\x7f"), {"2": "Cn8="}),
    "text that is not UTF-8": _case("v1", "Secret", field(3, b'\xff"\0'), {"type": '\ufffd"\0'}),
    "embedded JSON that would add a member": _case(
        "apps/v1",
        "ControllerRevision",
        field(2, field(1, b'1,"kind":"Pod"')),
        {"data": "MSwia2luZCI6IlBvZCI="},
    ),
    "a time out of range": _case("v1", "Event", field(6, field(1, 1 << 50)), {"6": {"1": 1 << 50}}),
}
"""Stored value and JSON."""

NOT_OBJECTS = (b"", b"k8s", b"k8s\0", b"k8s:enc:aescbc:v1:", b"{}", stored("v1", "Pod", b"\x0a\x05a"))

"""POST /tree at a gateway."""

from __future__ import annotations

import json
from typing import Any

from tests.gateway.json_calls import b64, ok, request
from tests.gateway.serving import ServingGateway


def ask(gateway: ServingGateway, **question: Any) -> Any:
    answer = request(gateway.address, "POST", "/tree", json.dumps(question))
    assert answer.status == 200, answer
    return answer.fields


def test_a_level_comes_piece_by_piece(gateway: ServingGateway) -> None:
    for key in (b"/a", b"/a/1", b"/a/2", b"/b/1", b"/c"):
        revision = ok(gateway.address, "kv/put", {"key": b64(key), "value": b64(b"12")})["header"]["revision"]
    first = ask(gateway, prefix=b64(b"/"), limit=2)
    assert (first["revision"], first["keys"]) == (int(revision), 5)
    assert first["children"] == [
        {"name": b64(b"/a"), "is_prefix": False, "keys": 1, "size": 4, "is_exact": True, "mod_revision": 2},
        {"name": b64(b"/a/"), "is_prefix": True, "keys": 2, "size": 12, "is_exact": True, "mod_revision": 0},
    ]
    rest = ask(gateway, prefix=b64(b"/"), start=first["next"])
    assert [child["name"] for child in rest["children"]] == [b64(b"/b/"), b64(b"/c")]
    assert rest["next"] == ""
    assert rest["ranges"] == [{"key": b64(b"/"), "range_end": b64(b"0")}]
    assert ask(gateway)["ranges"] == [{"key": b64(b"\0"), "range_end": b64(b"\0")}]


def test_bad_questions_are_refused_with_the_reason(gateway: ServingGateway) -> None:
    for body, reason in (
        ('{"prefix": "/jobs/"}', "base64"),
        ('{"limit": 0}', "`int` >= 1"),
        ('{"delimiter": ""}', "length >= 1"),
        ('{"folder": ""}', "unknown field `folder`"),
        ('{"limit": 1, "limit": 2}', "'limit' has two values"),
        ("{", "truncated"),
    ):
        answer = request(gateway.address, "POST", "/tree", body)
        assert answer.status == 400
        assert reason in answer.fields["message"]
    assert request(gateway.address, "GET", "/tree").status == 405

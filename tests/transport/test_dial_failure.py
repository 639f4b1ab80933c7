"""Only a link that has never worked gets advice about a firewall."""

from __future__ import annotations

from etcray.protocol.member import StreamAddress
from etcray.supervisor.records import _unreachable_fields
from etcray.transport.direct.sockets import DialFailure


def test_a_firewall_is_suspected_only_at_a_port_that_was_never_reached():
    failure = DialFailure()

    def told(port: int, error: OSError | None) -> str:
        failure.note(StreamAddress(hostname="other", unix_path="", host="other", port=port), error)
        return _unreachable_fields({1: str(failure)}, {1: "member1"}).get("unreachable", "")

    assert "firewall" in told(2380, TimeoutError())
    assert told(2380, None) == ""
    assert told(2380, TimeoutError()) == "cannot reach member1 at other:2380 (timed out)"
    assert "firewall" in told(2381, TimeoutError())

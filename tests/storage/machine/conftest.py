import pytest

from etcray_storage.machine import plain


@pytest.fixture(params=["plain", "protobuf"])
def either_path(request, monkeypatch):
    """Runs a test a second time without the fast path, which most of its transactions would take."""
    if request.param == "protobuf":
        monkeypatch.setattr(plain, "read_txn", lambda _: None)

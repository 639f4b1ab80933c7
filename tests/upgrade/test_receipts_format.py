"""Receipts of formats 1 and 2, as stores and histories hold them, are recognized by every later version."""

import duckdb
import pytest

from etcray.client import Client
from etcray_storage.protocol.own_keys import is_receipt, is_receipt_sql
from tests.gateway.serving import ServingGateway

RECORDED = {
    1: ["/config/.etcray/694d9a3c5e1f0b07-1", "/etcray/counters/visits/.etcray/694d9a3c5e1f0b07-12"],
    2: ["/etcray/receipts/.etcray/694d9a3c5e1f0b07-1"],
}


@pytest.mark.parametrize("number", RECORDED)
def test_recorded_receipts_are_recognized(number):
    query = f"SELECT {is_receipt_sql('$1')}"
    with duckdb.connect() as connection:
        for key in RECORDED[number]:
            assert is_receipt(key.encode())
            assert connection.execute(query, [key]).fetchall() == [(True,)]


def test_a_dictionary_writes_format_2():
    with ServingGateway() as serving, Client(serving.address) as kv:
        kv._objects.receipts.__init__()
        kv._objects.numbers = kv._objects.receipts.numbers
        kv._objects.receipts.lease = (kv.lease(60, 0x694D9A3C5E1F0B07).id, float("inf"))
        kv.dict("/config/")["k"] = 1
        stored = {pair.key_text: pair.value for pair in kv.get_prefix("")}
    assert stored == {"/config/k": b"1", RECORDED[2][0]: b"0000000000000002+"}

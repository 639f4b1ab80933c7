"""Additions to a counter. The checkers get each as the transaction that it has to equal."""

from __future__ import annotations

import msgspec

from etcray_storage.proto.counter_pb2 import AddRequest, AddResponse
from tests.consistency.history import Compare, Outcome, Put, PutAnswer, Relation, Target, Txn, TxnAnswer

METHOD = "/etcraypb.Counter/Add"
COUNTER = b"n/value"
AMOUNT_MIN = 10**12
"""The checkers know a write by its value. No other request writes such a large number, or deletes the key."""


class Add(msgspec.Struct, frozen=True):
    """Its operation's answer is the body of the response."""

    client: int
    number: int
    """This grows with each addition of a client."""

    @property
    def message(self) -> AddRequest:
        return AddRequest(
            key=COUNTER,
            amount=AMOUNT_MIN + self.number,
            receipt_key=b"n/receipt-%d" % self.client,
            sequence=b"%012d@%d" % (self.number, self.client),
        )


def as_transactions(operations, events):
    """An addition that was applied twice, or after a refusal, leaves an event that no operation explains."""
    receipts = {event.value.partition(b"=")[0]: event for event in events if b"@" in (event.value or b"")}
    found = []
    for operation in operations:
        if not isinstance(operation.request, Add):
            found.append(operation)
            continue
        add = operation.request.message
        event = receipts.get(add.sequence)
        if operation.outcome is Outcome.OK:
            txn = _transaction(add, AddResponse.FromString(operation.answer).receipt)
            revision = event.revision if event else operation.revision  # a resent copy gets a later one
            answer = TxnAnswer(True, (PutAnswer(), PutAnswer()))
            found.append(msgspec.structs.replace(operation, request=txn, revision=revision, answer=answer))
        elif operation.outcome is Outcome.UNKNOWN and event:
            found.append(msgspec.structs.replace(operation, request=_transaction(add, event.value)))
        else:
            found.append(msgspec.structs.replace(operation, request=Put(add.receipt_key, add.sequence)))
    return found


def _transaction(add, receipt):
    total = int(receipt.removeprefix(add.sequence + b"="))
    before = Compare(COUNTER, Target.VALUE, Relation.EQUAL, b"%d" % (total - add.amount))
    if total == add.amount:
        before = Compare(COUNTER, Target.VERSION, Relation.EQUAL, 0)
    return Txn((before,), (Put(COUNTER, b"%d" % total), Put(add.receipt_key, receipt)))

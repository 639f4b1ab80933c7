# etcray: pure
"""The keys that etcray writes for itself: those of its objects, and receipts.

A *receipt* lets a retried write take effect once (`etcray.client.core.steps.once`). Its key is text, and ends
with `.etcray/LEASE-SLOT`, the lease in hexadecimal. What comes before depends on the format:

    receipts 1   the prefix of the object that was written
    receipts 2   the same, but `SHARED_RECEIPTS` for a dictionary whose writer may write there

Both formats end alike, so one rule finds all receipts, and clients of format 1 recognize those of format 2.
Members, backups and the history's files store receipts like any key. Queries leave them out.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote

OWN_PREFIX: Final = b"/etcray/"
SHARED_RECEIPTS: Final = OWN_PREFIX + b"receipts/"
RECEIPTS: Final = b".etcray/"
QUEUES: Final = OWN_PREFIX + b"queues/"

_RECEIPT_END: Final = re.escape(RECEIPTS.decode()) + "[0-9a-f]+-[0-9]+"
_RECEIPT_KEY: Final = re.compile(_RECEIPT_END.encode() + rb"\Z")


def receipt_key(prefix: bytes, lease: int, slot: int) -> bytes:
    return prefix + RECEIPTS + b"%x-%d" % (lease, slot)


def is_receipt(key: bytes) -> bool:
    return _RECEIPT_KEY.search(key) is not None and key.decode(errors="ignore").encode() == key


def is_receipt_sql(key_text: str) -> str:
    """`is_receipt` as a condition on a key's text, which is NULL unless the key is UTF-8."""
    return f"""CASE WHEN contains({key_text}, '{RECEIPTS.decode()}')
        THEN regexp_matches({key_text}, '{_RECEIPT_END}$') ELSE false END"""


def count_in(key: bytes) -> int:
    """The number of items at this key of a queue. The name of a pack ends with `+COUNT`."""
    count = key[-4:].partition(b"+")[2]
    return int(count) if count.isdigit() else 1


def hides_own_keys(prefix: bytes) -> bool:
    """Whether a log of this prefix leaves out etcray's own keys: it includes them, but does not name them."""
    return OWN_PREFIX.startswith(prefix) and len(prefix) < len(OWN_PREFIX.rstrip(b"/"))


def queue_name(prefix: bytes) -> str:
    """The name that users gave the queue whose keys have this prefix."""
    return unquote(prefix.removeprefix(QUEUES).removesuffix(b"/").decode(errors="replace"))

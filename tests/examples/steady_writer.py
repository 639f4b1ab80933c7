"""`python -m tests.examples.steady_writer ENDPOINT` puts new keys through one gateway, and
prints the time of each acknowledgement. After SIGINT it checks that every acknowledged key is there."""

import os
import signal
import sys
import time
from contextlib import suppress

from etcray import Client
from etcray.client.errors import NotAnsweredError, UnavailableError

PAUSE_SECONDS = 0.02


def main(endpoint):
    signals, count = [], 0
    signal.signal(signal.SIGINT, lambda number, _frame: signals.append(number))
    with Client(endpoint, ca=os.environ["ETCRAY_CACERT"]) as client:
        while not signals:
            with suppress(NotAnsweredError, UnavailableError):
                client.put(f"/app/count/{count}", str(count))
                count += 1
                print(f"put {time.monotonic():.3f}")
            time.sleep(PAUSE_SECONDS)
        lost = set(range(count)) - {int(pair.text) for pair in client.get_prefix("/app/count/")}
        assert not lost, sorted(lost)


if __name__ == "__main__":
    main(*sys.argv[1:])

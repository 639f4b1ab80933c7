"""The public import path of `etcray.protocol.tuning`."""

from etcray.protocol.tuning import *  # noqa: F403

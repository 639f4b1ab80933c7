"""The public import path of `etcray.protocol.status`."""

from etcray.protocol.status import *  # noqa: F403

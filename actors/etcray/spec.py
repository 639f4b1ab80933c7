"""The public import path of `etcray.protocol.spec`."""

from etcray.protocol.spec import *  # noqa: F403

"""The public import path of `etcray.protocol.status`."""

from etcray.protocol.conditions import Condition, Severity  # noqa: F401
from etcray.protocol.status import *  # noqa: F403

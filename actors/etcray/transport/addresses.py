"""The name under which Ray pickles a member's socket address. Versions that serve together during a rolling
upgrade must agree on it."""

from etcray.protocol.member import StreamAddress

__all__ = ["StreamAddress"]

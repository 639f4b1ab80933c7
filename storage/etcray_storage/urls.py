# etcray: pure
"""Tells URLs from paths, and shows URLs without their credentials."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import parse_qsl

OBJECT_SCHEMES: Final = ("s3", "gs", "gcs", "abfs", "abfss")

_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://")
_COLLAPSED: Final = re.compile(rf"({'|'.join(OBJECT_SCHEMES)}|file|hdfs|https?):/", re.IGNORECASE)
"""`pathlib` turns `s3://bucket` into `s3:/bucket`."""
_PASSWORD: Final = re.compile(r"(://[^/@:]*:)[^@]*(?=@)")
_SIGNATURE: Final = re.compile(r"([?&]sig=)[^&]*")


def scheme_of(location: str) -> str:
    """The scheme in lower case, or an empty string for a path."""
    found = _SCHEME.match(location) or _COLLAPSED.match(location)
    return found[1].lower() if found else ""


def shown(location: str) -> str:
    """The location without a secret key or the signature of an Azure SAS token."""
    if not scheme_of(location):
        return location
    return _SIGNATURE.sub(r"\1***", _PASSWORD.sub(r"\1***", location))


def joined(url: str, name: str) -> str:
    """The URL of a file or directory below `url`, with the same options."""
    base, separator, options = url.partition("?")
    return f"{base.rstrip('/')}/{name}{separator}{options}"


def options_of(url: str) -> dict[str, str]:
    return dict(parse_qsl(url.partition("?")[2], keep_blank_values=True))


def with_default(url: str, option: str, value: str) -> str:
    return url if option in options_of(url) else f"{url}{'&' if '?' in url else '?'}{option}={value}"


def without_options(url: str) -> str:
    """The URL for other programs, which have their own settings for endpoints and credentials."""
    return re.sub(r"://[^/@:]*:[^@]*@", "://", url, count=1).partition("?")[0].rstrip("/")

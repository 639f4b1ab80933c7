# etcray: pure
"""Tells URLs from paths, and keeps their credentials out of all output.

What may be shown is listed here: the scheme, the host, Azure's account or container, the path, and
`SHOWN_OPTIONS`. Everything else is taken for a secret.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import parse_qsl, unquote

OBJECT_SCHEMES: Final = ("s3", "gs", "gcs", "abfs", "abfss")
SHOWN_OPTIONS: Final = frozenset(
    {
        *("endpoint_override", "region", "scheme", "smart_defaults", "allow_delayed_open"),
        *("allow_bucket_creation", "allow_bucket_deletion"),
        *("tls_ca_file_path", "tls_ca_dir_path", "tls_verify_certificates"),
        *("location", "project_id", "retry_limit_seconds"),
        *("blob_storage_authority", "dfs_storage_authority", "enable_tls", "background_writes"),
        "credential_kind",
    }
)
HIDDEN: Final = "***"
SECRET_LENGTH_MIN: Final = 6
"""A shorter value, such as the `r` of `sp=r`, is removed from a text only as part of a URL or a query."""

_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://")
_COLLAPSED: Final = re.compile(rf"({'|'.join(OBJECT_SCHEMES)}|file|hdfs|https?):/", re.IGNORECASE)
"""`pathlib` turns `s3://bucket` into `s3:/bucket`."""
_USER: Final = re.compile(r"([^/@:?]*)(?::(.*))?@", re.DOTALL)
"""A password reaches to the last `@`, because people paste keys without escaping them."""
_OPTIONS_BEGIN: Final = re.compile(r"[?#]|&(?=\w+=)")
_PLAIN_VALUE: Final = re.compile(r"[\w.:/\[\]-]*")
_URL_OR_QUERY: Final = re.compile(rf"{_SCHEME.pattern}[^\s'\"]+(?<![:,.)])|\?[\w-]+=[^\s'\"]*")


def scheme_of(location: str) -> str:
    """The scheme in lower case, or an empty string for a path."""
    found = _SCHEME.match(location) or _COLLAPSED.match(location)
    return found[1].lower() if found else ""


def shown(location: str) -> str:
    """A path as it is, or what may be shown of a URL."""
    return _divided(location)[0]


def scrubbed(text: str, location: str) -> str:
    """An error's text without the secrets of `location`, in any encoding, and with only what may be shown of
    any other URL. SDKs repeat their requests, with tokens that `location` does not have."""
    public, secrets = _divided(location)
    values = {form for one in secrets for form in (one, unquote(one)) if len(form) >= SECRET_LENGTH_MIN}
    pattern = "|".join(map(_in_any_encoding, sorted(values, key=lambda value: (-len(value), value))))

    def without_secrets(piece: str) -> str:
        piece = re.sub(pattern, HIDDEN, piece) if pattern else piece
        return _URL_OR_QUERY.sub(lambda url: shown(url[0]) if url[1] else _divided_options(url[0])[0], piece)

    return public.join(map(without_secrets, text.split(location) if location else [text]))


def _divided(location: str) -> tuple[str, list[str]]:
    """Split a location into the text that may be shown and its secrets."""
    if (found := _SCHEME.match(location) or _COLLAPSED.match(location)) is None:
        return location, []
    public, rest, secrets = found[0], location[found.end() :], []
    if user := _USER.match(rest):
        name, password, rest = user[1], user[2], rest[user.end() :]
        if password is not None:
            secrets += [password, *re.split(r"[/?#@&=]", password)]
        if found[1].lower() in ("abfs", "abfss") or name == "anonymous":
            public += f"{name}@" if password is None else f"{name}:{HIDDEN}@"
        else:
            public, secrets = f"{public}{HIDDEN}@", [*secrets, name]
        if password and "?" in password:  # so the `@` may be in an option, and `rest` the end of a secret
            return found[0] + HIDDEN, [*secrets, rest, *re.split(r"[&=]", rest)]
    end = begin.start() if (begin := _OPTIONS_BEGIN.search(rest)) else len(rest)
    options, hidden = _divided_options(rest[end:])
    return public + rest[:end] + options, secrets + hidden


def _divided_options(query: str) -> tuple[str, list[str]]:
    """This works like `_divided`, for the options and the character before them."""
    public, secrets = [], []
    for option in filter(None, query[1:].split("&")):
        name, equals, value = option.partition("=")
        if name in SHOWN_OPTIONS and _PLAIN_VALUE.fullmatch(unquote(value)):
            public.append(option)
        else:
            secrets.append(value if equals else name)
    public += [HIDDEN] if secrets else []
    return (f"?{'&'.join(public)}" if public else ""), secrets


def _in_any_encoding(secret: str) -> str:
    """A pattern for the text with its punctuation as it is, or escaped for a URL, XML or JSON."""
    escaped = r"(?:(?:%(?:25)*[0-9A-Fa-f]{2})+?|&#?\w+;|\\u[0-9A-Fa-f]{4}|\\?[\W_])"
    return "".join(
        one if one.isascii() and one.isalnum() else f"(?:{escaped}|{re.escape(one)})" for one in secret
    )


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
    return re.sub(r"://[^/@:]*:.*@", "://", url.partition("?")[0], count=1).rstrip("/")

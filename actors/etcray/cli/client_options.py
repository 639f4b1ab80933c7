"""Options of the client commands: endpoints, TLS and credentials, with etcdctl's names."""

from __future__ import annotations

import os
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from etcray.cli import passwords
from etcray.cli.option_classes import Options
from etcray.cli.options import OutputOptions, duration_option
from etcray.errors import OptionsError
from etcray.support.shell import shell_word

if TYPE_CHECKING:
    from etcray.client import Client

SQL_TIMEOUT_SECONDS: Final = 30.0


def _variables(option: str) -> list[str]:
    """The option's two equivalent environment variables: etcray's and etcdctl's."""
    name = option[2:].replace("-", "_").upper()
    return [f"ETCRAY_{name}", f"ETCDCTL_{name}"]


def _option(option: str, metavar: str | None, text: str, *, default: bool | None = None) -> Any:
    variables = _variables(option)
    return typer.Option(default, option, envvar=variables, metavar=metavar, help=text, show_default=False)


@dataclass(frozen=True)
class Login(Options):
    """TLS options and credentials. The field names have prefixes, because many commands have a `key`
    argument."""

    tls_cacert: str | None = _option(
        "--cacert",
        "FILE",
        "CA bundle for verifying the server. This option, --cert, --key and --insecure-skip-tls-verify "
        "each enable TLS.",
    )
    tls_cert: str | None = _option("--cert", "FILE", "TLS client certificate.")
    tls_key: str | None = _option("--key", "FILE", "Private key of --cert.")
    insecure_skip_tls_verify: bool = _option(
        "--insecure-skip-tls-verify", None, "Do not verify the server's certificate.", default=False
    )
    login_user: str | None = _option(
        "--user",
        "NAME[:PASSWORD]",
        "User name for authentication. Prompts for the password if none is given.",
    )
    login_password: str | None = _option(
        "--password",
        None,
        "Password for authentication. Prefer the environment variable: other local users can briefly see a "
        "command line.",
    )
    login_token: str | None = _option(
        "--auth-jwt-token", "TOKEN", "Authenticate with this JWT instead of --user."
    )

    @property
    def is_secure(self) -> bool:
        """Whether endpoints without a scheme use TLS."""
        return bool(self.tls_cacert or self.tls_cert or self.tls_key or self.insecure_skip_tls_verify)

    @cached_property
    def for_client(self) -> dict[str, Any]:
        """The keyword arguments for `Client`. Prompts for a missing password once, and raises OptionsError if
        there is no terminal."""
        return self.without_password | self._user()

    @property
    def without_password(self) -> dict[str, Any]:
        """The keyword arguments for `Client` that work without a quorum."""
        return {
            "ca": self.tls_cacert,
            "cert": self.tls_cert,
            "key": self.tls_key,
            "insecure_skip_tls_verify": self.insecure_skip_tls_verify,
            **({"token": self.login_token} if self.login_token else {}),
        }

    @property
    def prompts(self) -> bool:
        """Whether `for_client` asks for a password."""
        has_password = self.login_password is not None or ":" in (self.login_user or "")
        return bool(self.login_user) and not (has_password or self.login_token)

    def _user(self) -> dict[str, str]:
        for secret in (self.login_password, self.login_token):
            if secret:
                passwords.hide(secret)
        if self.login_token:
            if self.login_user:
                raise OptionsError("--auth-jwt-token and --user are mutually exclusive")
            return {"token": self.login_token}
        if self.login_user and self.login_password is not None:
            return {"user": self.login_user, "password": self.login_password}
        return login_of(self.login_user, "set ETCRAY_PASSWORD")


def login_of(user: str | None, otherwise: str = "write NAME:PASSWORD") -> dict[str, str]:
    """Turn NAME or NAME:PASSWORD into keyword arguments for `Client`, prompting for a missing password.
    Without a terminal, raises OptionsError with the advice in `otherwise`."""
    if not user:
        return {}
    name, password = passwords.parted(user)
    if password is None:
        password = passwords.ask(f"Password of {name}: ", otherwise)
    return {"user": name, "password": password}


DEFAULT_ENDPOINTS: Final = "127.0.0.1:2379"
Endpoints = Annotated[
    str,
    typer.Option(
        "--endpoints",
        envvar=_variables("--endpoints"),
        help="Comma-separated gateway endpoints, as HOST:PORT.",
    ),
]
CommandTimeout = Annotated[
    float, duration_option("--command-timeout", help="Timeout, including retries: 5s, 500ms, or seconds.")
]


@dataclass(frozen=True)
class ClientOptions(OutputOptions, Login):
    """The cluster to connect to, and the output format."""

    endpoints: Endpoints = DEFAULT_ENDPOINTS
    command_timeout: CommandTimeout = 5.0

    def client(self) -> Client:
        """Raises OptionsError if the endpoints are invalid."""
        return client_of(self.endpoints, "--endpoints", self.command_timeout, self.for_client)

    @property
    def repeated(self) -> str:
        """The options with which a printed command reaches the same cluster as the same user, also from a
        shell with other variables. Passwords and tokens are left out."""
        user = self.login_user
        if user and self.login_password is None:
            name, password = passwords.parted(user)
            is_in_variable = user in map(os.environ.get, _variables("--user"))
            user = None if password is not None and is_in_variable else name  # it would hide that password
        given = {"--endpoints": self.endpoints, "--cacert": self.tls_cacert, "--cert": self.tls_cert}
        given |= {"--key": self.tls_key, "--user": user}
        words = [f" {option}={shell_word(value)}" for option, value in given.items() if value]
        return "".join(words) + (" --insecure-skip-tls-verify" if self.insecure_skip_tls_verify else "")


@dataclass(frozen=True)
class SlowClientOptions(ClientOptions):
    """`ClientOptions` with a longer default timeout, for slow commands."""

    command_timeout: CommandTimeout = SQL_TIMEOUT_SECONDS


def client_of(endpoints: str, option: str, timeout: float, others: dict[str, Any]) -> Client:
    """Raises OptionsError for invalid endpoints or TLS files. `option` names the endpoints' option in
    errors."""
    from etcray.client import Client
    from etcray.support.tls_files import TlsFileError

    try:
        return Client(endpoints, timeout=timeout, **others)
    except TlsFileError as error:
        raise OptionsError(str(error)) from error
    except ValueError as error:
        raise OptionsError(f"{option}: {error}") from error

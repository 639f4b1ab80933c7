"""Checks of the options of `--follow`."""

from __future__ import annotations

from etcray.client.core.retry import parse_endpoints
from etcray.errors import OptionsError
from etcray.protocol.spec import ClusterSpec, SourceSpec
from etcray_storage import versions


def check_source(spec: ClusterSpec) -> None:
    """Raises OptionsError. The files are not read here: they are needed on the history's nodes."""
    source = spec.source
    if source == SourceSpec():
        return
    if not source.endpoints:
        raise OptionsError("the options --follow-... need --follow")
    try:
        parse_endpoints(source.endpoints, is_secure=bool(source.cacert or source.cert))
    except ValueError as error:
        raise OptionsError(f"--follow: {error}") from error
    if bool(source.cert) != bool(source.key):
        raise OptionsError("--follow-cert and --follow-key must be given together")
    if bool(source.user) != bool(source.password_file):
        raise OptionsError("--follow-user and --follow-password-file must be given together")
    if not spec.has_history:
        raise OptionsError("--follow needs the history: leave --no-history out")
    if spec.upkeep.cluster_version < versions.SOURCE_CHANGES:
        raise OptionsError(f"--follow needs --cluster-version {versions.SOURCE_CHANGES} or higher")

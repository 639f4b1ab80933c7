"""The error of experiments and reports."""

from __future__ import annotations

from etcray.errors import ClusterError


class LaboratoryError(ClusterError):
    """An experiment cannot be run or reported. The message says what to do."""

"""Replacing a function of the standard library without disturbing the servers of session fixtures."""

from __future__ import annotations

import threading


def patch_in_this_thread(monkeypatch, owner, name, replacement) -> None:
    """Other threads still get the original."""
    original, thread = getattr(owner, name), threading.get_ident()

    def either(*arguments, **keywords):
        return (replacement if threading.get_ident() == thread else original)(*arguments, **keywords)

    monkeypatch.setattr(owner, name, either)

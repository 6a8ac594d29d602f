"""Warnings and exceptions."""

from __future__ import annotations

import os
import sys
import warnings

_PACKAGE = os.path.dirname(__file__) + os.sep


class LossWarning(RuntimeWarning):
    """Messages are missing, or can be: the feed has a gap, a channel was silent, or the reader was too slow."""


class AmbiguousWarning(RuntimeWarning):
    """An argument can mean something else than the program wants."""


class DamageError(OSError):
    """The store lacks selected messages, or cannot read them."""


def loss(text: str) -> None:
    """Report a loss at the program's line."""
    _warn(text, LossWarning)


def new_losses(texts: list[str], reported: list[str]) -> list[str]:
    """Report the losses that are not reported yet. Return all."""
    for text in texts:
        if text not in reported:
            loss(text)
    return texts


def ambiguous(text: str) -> None:
    """Report an argument at the program's line."""
    _warn(text, AmbiguousWarning)


def _warn(text: str, category: type[Warning]) -> None:
    frame = sys._getframe()
    while frame.f_back is not None and frame.f_code.co_filename.startswith(_PACKAGE):
        frame = frame.f_back
    # `warnings.warn` shows an equal text only once, and keeps each text for this. Without a registry it does neither.
    module = frame.f_globals.get("__name__", "<string>")
    warnings.warn_explicit(text, category, frame.f_code.co_filename, frame.f_lineno, module=module, registry=None)

"""A pycrdt document that follows a `History`, for the application to read and edit. It is built when it is first used."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pycrdt

from .history import History
from .readable import readable_by_pycrdt

# A document that has fallen behind by more bytes of updates is dropped.
MAX_UNSEEN_BYTES = 256 * 1024


class View:
    def __init__(self, history: History) -> None:
        self._history = history
        self._doc: pycrdt.Doc[Any] | None = None
        self._cut_pairs = 0
        # The history's updates that the document has yet to get.
        self._unseen: list[bytes] = []
        self._unseen_bytes = 0

    def note(self, update: bytes) -> None:
        """Call it for each change of the history."""
        if self._doc is None:
            return

        self._unseen.append(update)
        self._unseen_bytes += len(update)
        if self._unseen_bytes > MAX_UNSEEN_BYTES:
            self.drop()

    def drop(self) -> None:
        """pycrdt cannot free a document on another thread, so this must not be left to the garbage collector."""
        self._doc = None
        self._unseen = []
        self._unseen_bytes = 0

    @contextmanager
    def open(self, on_edit: Callable[[bytes], None]) -> Iterator[pycrdt.Doc[Any]]:
        doc = self._catch_up()
        def pass_on(event: pycrdt.TransactionEvent) -> None:
            try:
                on_edit(event.update)
            except Exception:
                # The document has an edit that the history has refused.
                self.drop()
                raise

        # An observer keeps its document in memory for ever, unless it is removed.
        subscription = doc.observe(pass_on)
        try:
            yield doc
        finally:
            doc.unobserve(subscription)

    def _catch_up(self) -> pycrdt.Doc[Any]:
        doc = self._doc
        updates = self._unseen
        # If pycrdt fails below, the next use begins anew.
        self.drop()

        # pycrdt would miscount a text whose emoji is cut. In the history, both halves have been replaced.
        if doc is None or self._cut_pairs != self._history.cut_pairs:
            doc = pycrdt.Doc()
            updates = [self._history.encode()]
            self._cut_pairs = self._history.cut_pairs

        for update in updates:
            try:
                doc.apply_update(update)
            except ValueError:
                doc.apply_update(readable_by_pycrdt(update))
        self._doc = doc
        return doc

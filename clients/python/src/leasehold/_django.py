"""Django turns every exception into a 500, and does not raise it again. Its signal tells which are refusals."""

import logging
import sys

from ._not_mine import refusal_in
from ._request import current


def watch_exceptions() -> None:
    """Does nothing unless the application has imported Django. It may be called again."""
    if signals := sys.modules.get("django.core.signals"):
        signals.got_request_exception.connect(_note_exception)
        logging.getLogger("django.request").addFilter(_is_failure)


def _note_exception(**_: object) -> None:
    if request := current.get():
        request.uncaught = refusal_in(sys.exception())


def _is_failure(record: logging.LogRecord) -> bool:
    """Keeps refusals out of Django's error log, which mails the administrators."""
    request = current.get()
    return request is None or request.entered or not (record.exc_info and refusal_in(record.exc_info[1]))

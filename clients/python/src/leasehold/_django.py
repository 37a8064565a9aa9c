"""Django turns every exception into a 500, and does not raise it again. Its signal tells which are ours."""

import logging
import sys

from ._object_errors import ObjectError, answerable_in
from ._request import current


def watch_exceptions() -> None:
    """Does nothing unless the application has imported Django. It may be called again."""
    if signals := sys.modules.get("django.core.signals"):
        signals.got_request_exception.connect(_note_exception)
        logging.getLogger("django.request").addFilter(_is_failure)


def _note_exception(**_: object) -> None:
    if request := current.get():
        request.uncaught = answerable_in(sys.exception())


def _is_failure(record: logging.LogRecord) -> bool:
    """Keeps what is not answered with 500 out of Django's error log, which mails the administrators."""
    request = current.get()
    error = answerable_in(record.exc_info[1]) if record.exc_info else None
    if request is None or error is None:
        return True
    return error.status == 500 if isinstance(error, ObjectError) else request.entered

"""Hooks that make the middleware work with Django.

Django turns an uncaught exception into a 500, so one hook notes this package's errors, and the middleware sends their
proper responses. Django also runs plain middleware in threads, which cannot be cancelled, so another hook keeps a view
from beginning once its request has been ended.
"""

import functools
import logging
import sys
from typing import Any

from .._core.not_mine import NotMine
from .request import answerable_in, current_request, stop_if_ended


def install_hooks() -> None:
    """Does nothing unless the application has imported Django. It may be called again."""
    if signals := sys.modules.get("django.core.signals"):
        signals.got_request_exception.connect(_note_exception)
        logging.getLogger("django.request").addFilter(_is_failure)
    if handlers := sys.modules.get("django.core.handlers.base"):
        _guard_views(handlers.BaseHandler)


@functools.cache
def _guard_views(handler: Any) -> None:
    """Wraps `make_view_atomic`, which Django calls just before each view. The cache makes this happen only once."""
    make_view_atomic = handler.make_view_atomic

    def checked(self: object, view: object) -> object:
        stop_if_ended()
        return make_view_atomic(self, view)

    handler.make_view_atomic = checked


def _note_exception(**_: object) -> None:
    if request := current_request():
        request.uncaught = answerable_in(sys.exception())


def _is_failure(record: logging.LogRecord) -> bool:
    """Whether a record belongs in Django's error log, which is mailed to the administrators.

    An error does not belong there if the middleware answers it with a status other than 500.
    """
    request = current_request()
    error = answerable_in(record.exc_info[1]) if record.exc_info else None
    if request is None or error is None:
        return True
    return request.entered if isinstance(error, NotMine) else error.status == 500

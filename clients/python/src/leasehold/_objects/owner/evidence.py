"""Describes an error's causes and its traceback for operators. The caller of a method never gets these."""

from asyncio import CancelledError
from collections.abc import Callable
from traceback import format_exception, format_exception_only

from ..._core.channel import Message
from ..values.json import BadValue

MAX_ERROR_CHARS = 1000
MAX_CAUSES = 8
MAX_CAUSE_CHARS = 500
MAX_TRACEBACK_CHARS = 8000


def error_fields(error: BaseException) -> Message:
    return {"error": summary_of(error), **evidence_fields(error)}


def summary_of(error: BaseException) -> str:
    """The type and the text of `error`."""
    try:
        text = "".join(format_exception_only(error)).strip()
    except Exception as second:  # noqa: BLE001 - the holder must get an answer
        text = f"{type(error).__name__}: formatting it raised {type(second).__name__}"
    return well_formed(text[:MAX_ERROR_CHARS])


def evidence_fields(error: BaseException) -> Message:
    return {"causes": _texts_of(_chain_of(error, _printed_cause)), "traceback": well_formed(_traceback_of(error))}


def task_evidence_fields(error: BaseException) -> Message:
    """Like `evidence_fields`, for a task.

    A task's `causes` are added to the message that `on_failure` and the readers of its output get. So they include only
    explicit causes. The other causes are errors that were being handled when this one was raised, and they may contain
    secrets. The first of them, and the rest of the chain, go into `context`, which only operators see.
    """
    named = _chain_of(error, _named_cause)
    context = _chain_of(error, _printed_cause)[len(named) :]
    return {"causes": _texts_of(named), "context": _texts_of(context), "traceback": well_formed(_traceback_of(error))}


def text_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception as second:  # noqa: BLE001 - the holder must get an answer
        return f"its __str__ raised {type(second).__name__}"


def well_formed(text: str) -> str:
    """Replaces lone surrogates, which UTF-8 cannot encode."""
    return text.encode(errors="replace").decode()


def _texts_of(chain: list[BaseException]) -> list[str]:
    # Two kinds of cause add nothing: the cancellation behind each asyncio timeout, and a `BadValue`, which this
    # package's errors quote already.
    causes = [it for it in chain if not isinstance(it, CancelledError | BadValue)]
    # Shorten a long chain, but keep its last item, the root cause.
    del causes[MAX_CAUSES - 1 : -1]
    texts = [f"{type(it).__name__}: {text_of(it)}".removesuffix(": ")[:MAX_CAUSE_CHARS] for it in causes]
    return [well_formed(it) for it in texts]


def _chain_of(error: BaseException, cause_of: Callable[[BaseException], BaseException | None]) -> list[BaseException]:
    """The causes of `error`, the nearest first. The chain ends if it runs in a circle."""
    chain = {id(error): error}
    while (cause := cause_of(error)) is not None and id(cause) not in chain:
        chain[id(cause)] = cause
        error = cause
    return list(chain.values())[1:]


def _named_cause(error: BaseException) -> BaseException | None:
    """The explicit cause of `error`: that of `raise … from`, or the first error of a group."""
    return error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error.__cause__


def _printed_cause(error: BaseException) -> BaseException | None:
    """The explicit cause of `error`, or else the error that was being handled, as a traceback shows it."""
    named = _named_cause(error)
    if named is not None or error.__suppress_context__:
        return named
    return error.__context__


def _traceback_of(error: BaseException) -> str:
    try:
        text = "".join(format_exception(error)).rstrip()
    except Exception as second:  # noqa: BLE001 - the holder must get an answer
        return f"formatting it raised {type(second).__name__}"
    half = MAX_TRACEBACK_CHARS // 2
    return text if len(text) <= MAX_TRACEBACK_CHARS else f"{text[:half]}…{text[-half:]}"

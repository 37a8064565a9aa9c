"""V5: the causes and the traceback of an error, for operators. The outcome of a call never has them."""

from asyncio import CancelledError
from traceback import format_exception

from ..._core.channel import Message
from ..values.json import BadValue

MAX_CAUSES = 8
MAX_CAUSE_CHARS = 500
MAX_TRACEBACK_CHARS = 8000


def evidence_fields(error: BaseException) -> Message:
    # Every timeout of asyncio has a cancellation as its cause, which explains nothing. Our own errors quote their `BadValue`.
    causes = [it for it in _causes_of(error) if not isinstance(it, CancelledError | BadValue)]
    del causes[MAX_CAUSES - 1 : -1]
    texts = [f"{type(it).__name__}: {text_of(it)}".removesuffix(": ")[:MAX_CAUSE_CHARS] for it in causes]
    return {"causes": [well_formed(it) for it in texts], "traceback": well_formed(_traceback_of(error))}


def text_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception as second:  # noqa: BLE001 - the holder must get an answer
        return f"its __str__ raised {type(second).__name__}"


def well_formed(text: str) -> str:
    return text.encode(errors="replace").decode()


def _causes_of(error: BaseException) -> list[BaseException]:
    chain = {id(error): error}
    while (cause := _cause_of(error)) is not None and id(cause) not in chain:
        chain[id(cause)] = error = cause
    return list(chain.values())[1:]


def _cause_of(error: BaseException) -> BaseException | None:
    if isinstance(error, BaseExceptionGroup):
        return error.exceptions[0]
    return error.__cause__ if error.__suppress_context__ else error.__context__


def _traceback_of(error: BaseException) -> str:
    try:
        text = "".join(format_exception(error)).rstrip()
    except Exception as second:  # noqa: BLE001 - the holder must get an answer
        return f"formatting it raised {type(second).__name__}"
    half = MAX_TRACEBACK_CHARS // 2
    return text if len(text) <= MAX_TRACEBACK_CHARS else f"{text[:half]}…{text[-half:]}"

"""Why a turn, a call or a read failed, and the HTTP response that says so."""

import logging
from typing import TYPE_CHECKING, Any, Literal

from .._core.channel import Message
from .._core.responses import PROBLEM_HEADERS, ErrorWithResponse, problem_body
from .shadowable import Shadowable
from .values.binary import from_json_with_bytes, tagged, to_json_with_bytes
from .values.codec import codec_for
from .values.records import record_of

log = logging.getLogger("leasehold")

RETRY_AFTER_MS = 1000
# The status and the detail of the HTTP response for each code. An error's own message is not sent, because it may quote
# the database's address or a state.
RESPONSES = {
    "OVERLOADED": (429, "too many calls wait for this key or for the database"),
    "STORE_UNAVAILABLE": (503, "the database is unavailable"),
    "TABLE_UNAVAILABLE": (503, "a table of the service is unavailable"),
    "CONSTRAINT_VIOLATED": (409, "the change breaks a constraint of the database"),
    "TURN_CANCELLED": (504, "the request outlasted the grace of a hand-over, or the lease"),
    "OUTCOME_UNKNOWN": (504, "the change may or may not have been stored"),
    "VERSION_CONFLICT": (409, "somebody else has changed the object's row"),
    "INVALID_FIELD": (400, "the database cannot hold this key"),
    "NESTED_TURN": (500, "a turn was opened inside another"),
    "BACKLOG_FULL": (429, "too many messages of this object wait for their receiver"),
    "UNKNOWN_METHOD": (501, "the object's owner lacks the method"),
    "INVALID_ARGUMENT": (400, "the arguments do not fit the method"),
    "UNREACHABLE": (503, "the object's owner was not reached in time"),
    "NOT_FOUND": (404, "the object does not exist"),
    "ATTEMPT_ENDED": (409, "the attempt of the task has ended"),
    "REJECTED": (422, "the method has refused"),
    "METHOD_ERROR": (500, "a method failed; see the service's log"),
    "RESULT_ERASED": (410, "the request has run before, and its result was erased"),
    "OBJECT_DELETED": (410, "the object was deleted"),
    "LOG_TRIMMED": (410, "the entries after the cursor were removed"),
    "LOG_REWOUND": (410, "the cursor's entry was lost"),
}
# A method's outcome reports `NotFound` as a rejection with this code.
NOT_FOUND_CODE = "LEASEHOLD_NOT_FOUND"
# A method's outcome reports `ConstraintViolated` as a rejection with this code.
CONSTRAINT_CODE = "LEASEHOLD_CONSTRAINT"
# A message that would bring a deleted object back is rejected with this code.
DELETED_CODE = "LEASEHOLD_DELETED"
LOST_CURSOR = ("OBJECT_DELETED", "LOG_TRIMMED", "LOG_REWOUND")
OTHER_RESPONSE = (500, "the object cannot be served; see the service's log")
# Ends the message of each error about a value or a turn that is beyond its limit. A stored outcome has only its message,
# so the holder reads the mark there, and so do callers of 0.1.7. Add text before such a message, never after.
TOO_LARGE_MARK = " [TOO_LARGE]"
# Ends the message and the detail of each refusal of held work. Its code is `OVERLOADED`.
IS_HELD = "has stopped processes, and is held; try again later"
HELD_DETAIL = f"this work of the key {IS_HELD}"


def mark_too_large(message: str) -> str:
    return message + TOO_LARGE_MARK


class ObjectError(ErrorWithResponse):
    """A turn, a call or a read failed. Nothing was stored, unless this is an `OutcomeUnknown` or an `AttemptEnded`.

    docs/reference/errors.md explains each `code`.
    """

    too_large: bool
    """Whether the cause is a size limit, and not a bug, so that less data would succeed.

    It is set for a state, an entry, arguments, a result, a refusal's data or an emitted item, and for a turn with too
    many changes, sends or bytes. It is not set for a key or a name.
    """
    if not TYPE_CHECKING:
        too_large = Shadowable(lambda error: error._leasehold_too_large)
    # The prefix keeps this name apart from the private fields of a subclass.
    _leasehold_too_large = False

    def __init__(self, code: str, message: str, detail: str | None = None, *, too_large: bool = False) -> None:
        """Makes an error with the HTTP response for `code`.

        Args:
            message: For the log.
            detail: For the HTTP response, which otherwise explains only the code.
            too_large: Whether the cause is a size limit.
        """
        super().__init__(code, message)
        self._status, general = RESPONSES.get(code, OTHER_RESPONSE)
        self._detail = detail or general
        self._leasehold_too_large = too_large

    @property
    def status(self) -> int:
        """The HTTP status."""
        return self._status

    @property
    def headers(self) -> dict[str, str]:
        """The headers of the HTTP response."""
        if self.status == 504:
            return PROBLEM_HEADERS | {"leasehold-outcome": "unknown"}
        return PROBLEM_HEADERS | ({"retry-after": "1"} if self.status in (429, 503) else {})

    @property
    def body(self) -> bytes:
        """The body of the HTTP response, as `application/problem+json`."""
        status = self._status
        detail = self._detail
        if status == 504:
            # A cancelled block stored nothing, but it may have had other effects.
            return problem_body(status, "OUTCOME_UNKNOWN", detail, {"may_have_run": True})
        retry = {"retry_after_ms": RETRY_AFTER_MS} if status in (429, 503) else {}
        return problem_body(status, self.code, detail, retry)


class OutcomeUnknown(ObjectError):
    """A commit was sent, and may or may not be stored. Retry under the same idempotency key."""


class ResultErased(ObjectError):
    """The request has run before, and its object was erased since. It has not run again. The HTTP response is a 410."""


class NotRun(ObjectError):
    """A call or a read was refused. The call has stored nothing, and never will."""


class NotFound(NotRun):
    """The object of a method with `must_exist` has no row, or an output does not exist. The HTTP response is a 404."""


class TableUnavailable(NotRun):
    """One of your own tables is missing, locked or slow, lacks a column or a grant, or its trigger has raised.

    Nothing was stored. The HTTP response is a 503, and omits the text that names the table.
    """


class ConstraintViolated(ObjectError):
    """A constraint of the database has refused a turn, and nothing of that turn was stored.

    The HTTP response is a 409 with `table`, `constraint` and `sort`. No field has the values of another row.
    """

    def __init__(
        self,
        message: str,
        table: str,
        constraint: str,
        sort: Literal["unique", "foreign_key", "check", "not_null", "exclusion"],
    ) -> None:
        super().__init__("CONSTRAINT_VIOLATED", message)
        self.args = (message, table, constraint, sort)
        """The constructor's arguments, which `pickle` needs to rebuild the error."""
        self.table = table
        """The table that has the constraint, as `SCHEMA.TABLE`."""
        self.constraint = constraint
        """The name of the constraint or of the unique index. For `not_null`, it is the column's name."""
        self.sort = sort
        """What sort of constraint it is."""

    @property
    def body(self) -> bytes:
        """The body of the HTTP response, as `application/problem+json`."""
        return problem_body(self.status, self.code, self._detail, violation_of(self))


def violation_of(error: ConstraintViolated) -> Message:
    return {"table": error.table, "constraint": error.constraint, "sort": error.sort}


def constraint_violated(message: str, violation: Message) -> ConstraintViolated:
    return ConstraintViolated(message, violation["table"], violation["constraint"], violation["sort"])


class AttemptEnded(ObjectError):
    """The attempt of a task is over, so its function should end. A call that was under way may have been stored."""


class MethodError(ObjectError):
    """A method raised an exception, and stored nothing. The owner's log has the traceback."""

    def __init__(self, name: str, message: str, *, too_large: bool = False) -> None:
        super().__init__("METHOD_ERROR", message, too_large=too_large)
        self.args = (name, message)
        """The constructor's arguments, which `pickle` needs to rebuild the error."""
        self.name = name
        """The name of the exception's class."""

    def __str__(self) -> str:
        return f"{self.name}: {self.message}"


class Rejected(ObjectError):
    """Raise it in a method to refuse on purpose. Nothing is stored, and the caller gets the same error.

    If a message ran the method, the rejection is logged, and that message is not delivered again. It is kept for 30
    days, so that an operator can retry or drop it. A timer that the object set for itself is not kept.

    The HTTP response is a 422 with the error's `code`, text and `data`. If a subclass does not call this constructor,
    the text is its name.
    """

    data: Any
    """The refusal's value, or `None`.

    A caller gets the type that the method declares as `refusal`. If it declares none, or if the value does not fit that
    type, the caller gets JSON and bytes. Only the constructor's argument is sent. A value that you assign here, or a
    subclass's own field of this name, stays in this process.
    """
    if not TYPE_CHECKING:
        data = Shadowable(lambda error: error._leasehold_data)
        # For a subclass that never calls this constructor, such as a plain dataclass.
        code = Shadowable(lambda _: "REJECTED")
        """Your own name for the reason, or `REJECTED`."""
        message = Shadowable(lambda error: type(error).__name__)
        """The text of the refusal, for people."""
    _status = RESPONSES["REJECTED"][0]

    # The constructor's argument. The prefix keeps these names apart from the private fields of a subclass.
    _leasehold_data: object = None
    # The data as JSON and bytes, if it came with the outcome of a call.
    _leasehold_received: object = None

    def __init__(self, message: str, code: str = "REJECTED", *, data: object = None) -> None:
        """Makes a refusal.

        Args:
            message: For people. Callers of your routes may see it.
            code: Your own name for the reason, such as `OUT_OF_STOCK`.
            data: A value for the caller: JSON and bytes, or the type that the method declares as `refusal`. It is
                checked as a result is, and its JSON may have 512 KiB. Callers of your routes may see it.
        """
        super().__init__("REJECTED", str(message), str(message))
        self.args, self.code = (self.message, code), str(code)
        self._leasehold_data = data

    @property
    def body(self) -> bytes:
        """The body of the HTTP response, as `application/problem+json`."""
        fields: dict[str, object] = {"code": self.code}
        if self._leasehold_data is not None:
            try:
                fields["data"] = tagged(plain_data_of(self), "")
            except Exception:  # A user's class may raise anything.
                log.exception("the response to the refusal %s lacks its data, which cannot be encoded", self.code)
        return problem_body(self.status, "REJECTED", self.message, fields)


def plain_data_of(rejected: Rejected) -> object:
    """The refusal's data as JSON and bytes. It raises if the data has no such form."""
    if rejected._leasehold_received is not None:
        return rejected._leasehold_received

    data = rejected._leasehold_data
    hint = type(data) if record_of(data) else Any
    return from_json_with_bytes(to_json_with_bytes(codec_for(hint, is_state=False).encode(data)))


class CursorLost(ObjectError):
    """A follower cannot go on from its cursor. `code` is `OBJECT_DELETED`, `LOG_TRIMMED` or `LOG_REWOUND`."""


def is_too_large(error: BaseException) -> bool:
    return isinstance(error, ObjectError) and error._leasehold_too_large


def remote_error(answer: Message) -> ObjectError:
    """The error to raise for the holder's answer to a call, or to a read from any process."""
    code = answer["code"]
    message = answer["message"]
    if code == "OUTCOME_UNKNOWN":
        return OutcomeUnknown(code, message)
    if code == "ATTEMPT_ENDED":
        return AttemptEnded(code, message)
    if code == "NOT_FOUND":
        return NotFound(code, message, "the output does not exist")
    if code == "TABLE_UNAVAILABLE":
        return TableUnavailable(code, message)
    if code == "RESULT_ERASED":
        return ResultErased(code, message)
    if code in LOST_CURSOR:
        return CursorLost(code, message)
    if answer.get("held"):
        return NotRun(code, message, HELD_DETAIL)
    return NotRun(code, message, _detail(code, message), too_large=answer.get("too_large", False))


def object_error(answer: Message, message: str) -> ObjectError:
    """The error to raise for the holder's answer to a request of an object's owner, with the text `message`."""
    code = answer["code"]
    if code == "OUTCOME_UNKNOWN":
        return OutcomeUnknown(code, message)
    if code == "TABLE_UNAVAILABLE":
        return TableUnavailable(code, message)
    if code == "RESULT_ERASED":
        return ResultErased(code, message)
    if code == "CONSTRAINT_VIOLATED":
        return constraint_violated(message, answer["violation"])
    return ObjectError(code, message, _detail(code, message), too_large=answer.get("too_large", False))


def _detail(code: str, message: str) -> str | None:
    """The detail of an HTTP response. Only a message about the request itself is sent."""
    return message if code in ("INVALID_ARGUMENT", "INVALID_FIELD") else None

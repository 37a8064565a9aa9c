"""What a service has declared about a kind of object, and the checks on what goes into its rows."""

import inspect
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from ._codec import Codec, codec_of
from ._errors import InvalidOption
from ._json import SURROGATE, BadValue, from_json, size_of, to_json
from ._object_errors import ObjectError

# JSON text, or the bytes of a codec.
Encoded = str | bytes

NAME = re.compile(r"[A-Za-z0-9._-]{1,128}")
MAX_KEY_BYTES, MAX_IDEMPOTENCY_KEY_BYTES = 1024, 256
MAX_STATE_BYTES, MAX_RESULT_BYTES = 4 * 1024 * 1024, 1024 * 1024
MAX_ALARMS = 4096
UNIX_EPOCH, MILLISECOND = datetime(1970, 1, 1, tzinfo=UTC), timedelta(milliseconds=1)
LAST_ALARM = datetime.max.replace(tzinfo=UTC)
OUTCOMES = ("committed", "unchanged", "repeated", "failed", "refused")


class Kind:
    """It outlives memberships. Its methods take the key only to name it in errors."""

    def __init__(
        self,
        name: str,
        initial: Callable[[], Any],
        codec: Codec[Any] | None,
        on_alarm: Callable[[str], object] | None,
        max_alarms: int,
    ) -> None:
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise InvalidOption(f"kind must be 1 to 128 letters, digits, '.', '_' or '-', not {name!r}")
        if not callable(initial) or inspect.iscoroutinefunction(initial):
            raise InvalidOption("initial must be a class or a plain function that returns a new state, such as dict")
        if codec is not None and not (isinstance(codec, Codec) and callable(codec.encode) and callable(codec.decode)):
            raise InvalidOption("codec must be a leasehold.Codec of two functions")
        if on_alarm is not None and not callable(on_alarm):
            raise InvalidOption("on_alarm must be a function that takes a key")
        if type(max_alarms) is not int or not 1 <= max_alarms <= MAX_ALARMS:
            raise InvalidOption(f"max_alarms must be a whole number from 1 to {MAX_ALARMS}, not {max_alarms!r}")
        self.name, self._initial, self.on_alarm, self.max_alarms = name, initial, on_alarm, max_alarms
        self.codec = codec or _find_codec(initial)
        self.turns = dict.fromkeys(OUTCOMES, 0)

    def decode(self, key: str, data: Encoded | None) -> Any:
        """A state that nobody else has. The initial one is copied too, since `initial` may return a shared value."""
        if data is None:
            data = self.encode(key, self._initial())
        try:
            if self.codec is not None:
                return self.codec.decode(from_json(data) if isinstance(data, str) else data)
            if isinstance(data, bytes):
                raise BadValue("the row holds bytes, and the kind has no codec")
            return from_json(data)
        except Exception as error:
            raise self._failed(key, "state", "decoded", error) from error

    def encode(self, key: str, state: object) -> Encoded:
        try:
            if self.codec is None:
                return to_json(state)
            value = self.codec.encode(state)
            return bytes(value) if isinstance(value, bytes | bytearray | memoryview) else to_json(value)
        except Exception as error:
            raise self._failed(key, "state", "encoded", error) from error

    def check_storable(self, key: str, data: Encoded) -> None:
        self._check_size(key, "state", data, MAX_STATE_BYTES)
        if self.codec is not None:
            self.decode(key, data)  # No turn could repair a row that its codec refuses.

    def encode_result(self, key: str, result: object) -> str:
        try:
            text = to_json(result)
        except (BadValue, RecursionError) as error:
            raise self._failed(key, "result", "encoded", error) from error
        self._check_size(key, "result", text, MAX_RESULT_BYTES)
        return text

    def decode_result(self, key: str, text: str) -> Any:
        try:
            return from_json(text)
        except (ValueError, RecursionError) as error:
            raise self._failed(key, "result", "decoded", error) from error

    def encode_alarm(self, key: str, alarm: object) -> int | None:
        if alarm is None:
            return None
        if not isinstance(alarm, datetime) or alarm.utcoffset() is None or not UNIX_EPOCH <= alarm <= LAST_ALARM:
            raise self._invalid(key, "alarm", f" must be a datetime with a zone, from 1970 to 9999, not {alarm!r:.128}")
        return (alarm - UNIX_EPOCH) // MILLISECOND

    def _check_size(self, key: str, field: str, data: Encoded, limit: int) -> None:
        if (size := size_of(data)) > limit:
            raise self._invalid(key, field, f" has {size} bytes; the limit is {limit}")

    def _failed(self, key: str, field: str, verb: str, error: Exception) -> ObjectError:
        if isinstance(error, BadValue):
            return self._invalid(key, field, f"{error.path} cannot be {verb}: {error}")
        return self._invalid(key, field, f" cannot be {verb}: {type(error).__name__}: {error}")

    def _invalid(self, key: str, field: str, rest: str) -> ObjectError:
        detail = f"the object's {field} is too large or invalid; see the service's log"
        return ObjectError("INVALID_STATE", f"{self.name} {key!r}: {field}{rest}", detail)


def _find_codec(initial: Callable[[], object]) -> Codec[Any] | None:
    try:
        state = initial()
    except (TypeError, ValueError) as error:
        raise InvalidOption(f"initial must return a state when it is called without arguments: {error}") from error
    try:
        return codec_of(state)
    except (TypeError, NameError) as error:
        raise InvalidOption(f"initial returns a state that needs a codec: {error}") from error


def check_key(field: str, key: object, limit: int) -> None:
    if not isinstance(key, str):
        why = f"{field} must be a string, not {type(key).__name__}"
    elif "\0" in key or not key.isascii() and SURROGATE.search(key) or not 1 <= size_of(key) <= limit:
        why = f"{field} must be 1 to {limit} bytes of UTF-8, without NUL"
    else:
        return
    raise ObjectError("INVALID_FIELD", why, detail=why)


def time_at(unix_ms: int) -> datetime:
    return UNIX_EPOCH + unix_ms * MILLISECOND

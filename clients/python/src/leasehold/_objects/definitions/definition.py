"""A kind of object as the service has declared it, and the encoding of its states.

A row that cannot be read again would break its object for good. So a state is checked before it is stored: it must fit
the size limit, and decoding it must work. Fields of the row that this code does not know are kept.
"""

import inspect
import logging
import re
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

from ..._core.callbacks import is_failure
from ..._core.errors import InvalidOption
from ..errors import ObjectError, mark_too_large
from ..values.codec import Codec, RecordCodec, codec_of
from ..values.content import field_paths, has_same_content
from ..values.json import SURROGATE, BadValue, from_json, is_same_json, size_of, to_json
from ..values.outline import Node, unknown_fields
from ..values.rules import Rules, check_strict, parser, with_unknown_fields
from .table import Table, Tables

if TYPE_CHECKING:
    from ..live.model import LiveDefinition
    from .method import Method
    from .task import TaskDefinition

log = logging.getLogger("leasehold")

# JSON text, or the bytes of a codec.
Encoded = str | bytes

NAME = re.compile(r"[A-Za-z0-9._-]{1,128}")
MAX_KEY_BYTES = 1024
MAX_IDEMPOTENCY_KEY_BYTES = 256
MAX_STATE_BYTES = 4 * 1024 * 1024
MAX_RESULT_BYTES = 1024 * 1024
MAX_ALARMS = 4096
UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)
LAST_TIME = datetime.max.replace(tzinfo=UTC)
OUTCOMES = ("committed", "unchanged", "repeated", "failed", "refused")


class Definition:
    """The definition of one kind of object.

    It stays valid when the process leaves the cluster and joins again. Its methods take the object's key only to name
    it in errors.
    """

    def __init__(
        self,
        name: str,
        initial: Callable[[], Any],
        codec: Codec[Any] | None,
        on_alarm: Callable[[str], object] | None,
        max_alarms: int,
        *,
        migrate: Callable[[Any], object] | None,
        strict: bool,
        store_initial: bool,
        strict_values: bool,
        inserts: Iterable[Table[Any]],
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
        self._parse = parser(migrate)
        check_strict(strict=strict, strict_values=strict_values)
        if not isinstance(store_initial, bool):
            raise InvalidOption(f"store_initial must be True or False, not {store_initial!r}")

        self.name = name
        self._initial = initial
        self.on_alarm = on_alarm
        self.max_alarms = max_alarms
        # The first state that `initial` has returned, if it was called for its type.
        self._sample = [] if codec else [_call(initial)]
        self.codec = codec or _find_codec(self._sample[0])
        self.has_records = isinstance(self.codec, RecordCodec)
        self.has_models = isinstance(self.codec, RecordCodec) and bool(self.codec.models)
        self._migrate = migrate
        # Whether a turn stores a new object that it has not changed. It is also set once `initial` is seen to vary.
        self.store_initial = store_initial
        self.rules = Rules(name)
        # The encoding of the first state that `initial` returned. Each later one is compared with it.
        self._first_initial: Encoded | None = None
        # How many turns have had each outcome, for the metrics.
        self.turns = dict.fromkeys(OUTCOMES, 0)
        self.methods: dict[str, Method[*tuple[Any, ...], Any]] = {}
        self.tasks: dict[str, TaskDefinition[*tuple[Any, ...]]] = {}
        self.tables = Tables(name, inserts)
        self.live: LiveDefinition | None = None

    @property
    def is_document(self) -> bool:
        return self.live is not None and self.live.is_document

    @property
    def needed_features(self) -> set[str]:
        """What the holder's `hello` must list to serve this kind."""
        return {"tables"} if self.tables else set()

    def decode(self, key: str, data: Encoded | None) -> Any:
        """A fresh copy of the state in `data`, or of the initial state if `data` is `None`.

        The initial state is encoded and decoded too, since `initial` may return a shared value.
        """
        if data is None:
            state = self._initial()
            data = self.encode(key, state)
            if data != self._first_initial:
                self._check_initial(key, state, data)

        try:
            if self.codec is not None:
                return self.codec.decode(self._parse(data) if isinstance(data, str) else data)
            if isinstance(data, bytes):
                raise BadValue("the row holds bytes, and the kind has no codec")
            return self._parse(data)
        except BaseException as error:
            raise self._failed(key, "state", "decoded", error) from error

    def encode(self, key: str, state: object) -> Encoded:
        try:
            if self.codec is None:
                return to_json(state)
            value = self.codec.encode(state)
            return bytes(value) if isinstance(value, bytes | bytearray | memoryview) else to_json(value)
        except BaseException as error:
            raise self._failed(key, "state", "encoded", error) from error

    def unknown_fields(self, key: str, state: object, data: Encoded, row: Encoded) -> Node | None:
        """The fields of `row` that the state's class does not know, or `None` if there are none.

        The result is a tree that mirrors `state`, and says where each unknown field belongs.

        `state` was just decoded from `row`, and encodes as `data`.
        """
        assert isinstance(data, str) and isinstance(row, str)
        try:
            return unknown_fields(state, from_json(data), self._parse(row))
        except BaseException as error:
            raise self._failed(key, "state", "decoded", error) from error

    def row_for(self, key: str, state: object, data: Encoded, unknown: Node | None) -> Encoded:
        """What to store for a state that encodes as `data`. Raises if it must not be stored."""
        self._check_size(key, "state", data, MAX_STATE_BYTES)
        if self.has_records:
            self.check_read_back(key, state, data, is_written=True)
            return data if unknown is None else self._carry(key, state, data, unknown)
        if self.codec is not None or self._migrate is not None:
            self.decode(key, data)  # No turn could repair a row that its codec refuses.
        return data

    def migrated(self, key: str, row: Encoded | None) -> str | None:
        """What `objects migrate` stores in place of `row`, or `None` if the row stays as it is."""
        if not isinstance(row, str):
            return None
        data = self._with_defaults(key, self._after_migrate(key, row))
        return None if data == row else data

    def _after_migrate(self, key: str, row: str) -> str:
        """What `migrate` makes of a row. It bypasses the codec, and so loses no field."""
        if self._migrate is None:
            return row

        try:
            data = to_json(self._parse(row))
            if is_same_json(data, row):
                return row
            if not is_same_json(to_json(self._parse(data)), data):
                raise BadValue("migrate changes its own result; it must leave a new row as it is")
        except BaseException as error:
            raise self._failed(key, "state", "migrated", error) from error

        self._check_size(key, "state", data, MAX_STATE_BYTES)
        self.decode(key, data)
        return data

    def _with_defaults(self, key: str, row: str) -> str:
        """The state of `row` as this code reads it, or `row` if that is the same. Raises if a field would be lost."""
        read = self._rewritten(key, row)
        if not isinstance(read, str) or has_same_content(read, row):
            return row

        stored_fields = field_paths(row)
        read_fields = field_paths(read)
        if lost := stored_fields - read_fields:
            why = "this code would not write it back; to drop it, use migrate"
            raise self.invalid(key, "state", f"{min(lost):.200} would be lost: {why}")

        again = self._rewritten(key, read)
        if isinstance(again, str) and has_same_content(again, read):
            return read
        # The encoding differs each time, as with a nonce, so every run would store it again.
        if read_fields == stored_fields:
            return row
        raise self.invalid(key, "state", " is encoded differently each time; add its new fields with migrate")

    def _rewritten(self, key: str, row: str) -> Encoded:
        """What a turn would store if it wrote the state of `row` back."""
        state = self.decode(key, row)
        data = self.encode(key, state)
        if data == row:
            return row
        unknown = self.unknown_fields(key, state, data, row) if self.has_records else None
        return self.row_for(key, state, data, unknown)

    def check_read_back(self, key: str, state: object, data: Encoded, *, is_written: bool = False) -> None:
        """Raises unless `state` is the same after decoding `data`. With `is_written`, it also checks constraints."""
        assert isinstance(self.codec, RecordCodec)
        read = self.decode(key, data)
        try:
            self.rules.check_read_back(key, state, read)
            if is_written and self.codec.check is not None:
                self.codec.check(read)
        except BaseException as error:
            raise self._failed(key, "state", "encoded", error) from error

    def _carry(self, key: str, state: object, data: Encoded, before: Node) -> Encoded:
        """Adds the unknown fields in `before` to `data`, which encodes `state`."""
        assert isinstance(data, str)
        try:
            row = with_unknown_fields(state, data, before, partial(self.decode, key))
        except (BadValue, RecursionError) as error:
            raise self._failed(key, "state", "encoded", error) from error
        self._check_size(key, "state", row, MAX_STATE_BYTES)
        return row

    def _check_initial(self, key: str, state: object, data: Encoded) -> None:
        """Checks an initial state that is not known yet, and notes whether `initial` varies.

        If it does, an object that is not stored would have another state in each turn.
        """
        if self.has_records:
            self.check_read_back(key, state, data)

        if self._first_initial is None:
            # The sample is preferred to a second call, because a clock is more likely to have moved since then.
            [other] = self._sample or [self._initial()]
            self._first_initial = self.encode(key, other)
        if data != self._first_initial:
            self.store_initial = True

    def encode_alarm(self, key: str, time: object) -> int:
        alarm = self.encode_time(key, "alarm", time)
        if self.on_alarm is None and self.rules.is_first_warning("alarm"):
            log.warning("%s %r: an alarm is set, but it cannot run here: the kind has no on_alarm", self.name, key)
        return alarm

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

    def encode_time(self, key: str, field: str, time: object) -> int:
        if not isinstance(time, datetime) or time.utcoffset() is None or not UNIX_EPOCH <= time <= LAST_TIME:
            raise self.invalid(key, field, f" must be a datetime with a zone, from 1970 to 9999, not {time!r:.128}")
        return (time - UNIX_EPOCH) // MILLISECOND

    def _check_size(self, key: str, field: str, data: Encoded, limit: int) -> None:
        if (size := size_of(data)) > limit:
            raise self.invalid(key, field, mark_too_large(f" has {size} bytes; the limit is {limit}"), too_large=True)

    def _failed(self, key: str, field: str, verb: str, error: BaseException) -> ObjectError:
        """The error for a codec that has failed. It raises an `error` that is no failure."""
        if not is_failure(error):
            raise error
        if isinstance(error, BadValue):
            return self.invalid(key, field, f"{error.path} cannot be {verb}: {error}", too_large=error.too_large)
        return self.invalid(key, field, f" cannot be {verb}: {type(error).__name__}: {error}")

    def invalid(self, key: str, field: str, rest: str, *, too_large: bool = False) -> ObjectError:
        detail = f"the object's {field} is too large or invalid; see the service's log"
        return ObjectError("INVALID_STATE", f"{self.name} {key!r}: {field}{rest}", detail, too_large=too_large)


def _call(initial: Callable[[], object]) -> object:
    try:
        return initial()
    except (TypeError, ValueError) as error:
        raise InvalidOption(f"initial must return a state when it is called without arguments: {error}") from error


def _find_codec(state: object) -> Codec[Any] | None:
    try:
        return codec_of(state)
    except (TypeError, NameError) as error:
        raise InvalidOption(f"initial returns a state that needs a codec: {error}") from error


def check_name(field: str, name: object) -> None:
    if not isinstance(name, str) or not NAME.fullmatch(name):
        why = f"{field} must be 1 to 128 letters, digits, '.', '_' or '-', not {name!r:.160}"
        raise ObjectError("INVALID_FIELD", why, detail=why)


def check_key(field: str, key: object, limit: int) -> None:
    if not isinstance(key, str):
        why = f"{field} must be a string, not {type(key).__name__}"
    elif "\0" in key or (not key.isascii() and SURROGATE.search(key)) or not 1 <= size_of(key) <= limit:
        why = f"{field} must be 1 to {limit} bytes of UTF-8, without NUL"
    else:
        return
    raise ObjectError("INVALID_FIELD", why, detail=why)


def time_at(unix_ms: int) -> datetime:
    return UNIX_EPOCH + unix_ms * MILLISECOND

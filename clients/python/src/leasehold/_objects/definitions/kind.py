"""A kind of object with its methods, as a definition that any process can import."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from datetime import timedelta
from typing import Any, NoReturn, Protocol, TypeVar, TypeVarTuple, overload

from ..._core.errors import InvalidOption
from ..caller.task import Task
from ..live.handle import LiveObjects
from ..live.model import Live, LiveDefinition, with_defaults_of_documents
from ..owner.turn import Turn
from ..values.codec import Codec
from .definition import Definition
from .handle import Objects
from .method import Method, MethodWithRefusal
from .table import DerivedTable, Table
from .task import TaskDefinition, TaskFailure, TaskOptions
from .task_with_output import TaskWithOutput

T = TypeVar("T")
R = TypeVar("R")
V = TypeVar("V")
E = TypeVar("E")
L = TypeVar("L", bound=Live[Any])
R_contra = TypeVar("R_contra", contravariant=True)
Arguments = TypeVarTuple("Arguments")


class MethodDecorator(Protocol[T]):
    """What `Kind.method` returns if it is given only options."""

    @overload
    def __call__(
        self, function: Callable[[Turn[T], *Arguments], Coroutine[Any, Any, R]], /
    ) -> Method[*Arguments, R]: ...
    @overload
    def __call__(self, function: Callable[[Turn[T], *Arguments], R], /) -> Method[*Arguments, R]: ...


class RefusalMethodDecorator(Protocol[T, E]):
    """What `Kind.method` returns if it is given `refusal`."""

    @overload
    def __call__(
        self, function: Callable[[Turn[T], *Arguments], Coroutine[Any, Any, R]], /
    ) -> MethodWithRefusal[E, *Arguments, R]: ...
    @overload
    def __call__(self, function: Callable[[Turn[T], *Arguments], R], /) -> MethodWithRefusal[E, *Arguments, R]: ...


class TaskDecorator(Protocol[R_contra]):
    """What `Kind.task` returns if it is given only options."""

    def __call__(
        self, function: Callable[[Task, *Arguments], Coroutine[Any, Any, R_contra] | R_contra], /
    ) -> TaskDefinition[*Arguments]: ...


class OutputTaskDecorator(Protocol[R_contra, V]):
    """What `Kind.task` returns if it is given `output`."""

    def __call__(
        self, function: Callable[[Task, *Arguments], Coroutine[Any, Any, R_contra] | R_contra], /
    ) -> TaskWithOutput[V, *Arguments]: ...


class Unbound:
    """Implements `requests.Binding` for a kind that no process has yet."""

    def __init__(self, kind: str) -> None:
        self._kind = kind

    def _refuse(self) -> NoReturn:
        raise InvalidOption(f"kind {self._kind} is not in use; list it in `kinds` of leasehold.join or of connect")

    @property
    def requests(self) -> NoReturn:
        self._refuse()

    @property
    def store(self) -> NoReturn:
        self._refuse()

    def add_task(self, task: object) -> None:
        """Does nothing. The process that gets the kind later finds its tasks."""


class Kind(Objects[T]):
    """A kind of object. Give it methods and tasks, and list it in `kinds` of `join`, or of `connect` in a worker.

    If it is passed to `join` or `connect` more than once, it uses the latest. It inherits the methods of `Objects`, but
    a worker can use only `at` and `keys`.
    """

    def __init__(
        self,
        name: str,
        *,
        initial: Callable[[], T],
        codec: Codec[T] | None = None,
        on_alarm: Callable[[str], object] | None = None,
        max_alarms: int = 256,
        migrate: Callable[[Any], object] | None = None,
        strict: bool = True,
        store_initial: bool = False,
        strict_values: bool = True,
        inserts: Iterable[Table[Any]] = (),
    ) -> None:
        """Takes the options of [`Shards.objects`][leasehold.Shards.objects]. Raises `InvalidOption`.

        Args:
            name: 1 to 128 letters, digits, `.`, `_` or `-`.
            initial: Makes the state of a new object, and so decides its type.
            codec: Encodes and decodes a state of any other type.
            on_alarm: Is called with an object's key when its alarm is due.
            max_alarms: How many calls of `on_alarm` run at a time.
            migrate: Gets each row as JSON before it is decoded, to rename or remove fields.
            strict: Can only be `True`. A turn fails if it would drop a stored field that the state's type lacks.
            store_initial: Stores a new object at its first turn, even if the turn changes nothing. That also happens
                without this option if two calls of `initial` differ.
            strict_values: Can only be `True`. A value is refused if its type would change or reject it.
            inserts: Your own tables into which its turns insert rows.
        """
        definition = Definition(
            name,
            initial,
            codec,
            on_alarm,
            max_alarms,
            migrate=migrate,
            strict=strict,
            store_initial=store_initial,
            strict_values=strict_values,
            inserts=inserts,
        )
        super().__init__(Unbound(name), definition)

    @overload
    def method(self, function: Callable[[Turn[T], *Arguments], Coroutine[Any, Any, R]], /) -> Method[*Arguments, R]: ...
    @overload
    def method(self, function: Callable[[Turn[T], *Arguments], R], /) -> Method[*Arguments, R]: ...
    @overload
    def method(
        self, /, *, name: str | None = None, must_exist: bool = False, creates: bool = False
    ) -> MethodDecorator[T]: ...
    @overload
    def method(
        self, /, *, name: str | None = None, must_exist: bool = False, creates: bool = False, refusal: type[E]
    ) -> RefusalMethodDecorator[T, E]: ...
    @overload
    def method(
        self,
        /,
        *,
        name: str | None = None,
        must_exist: bool = False,
        creates: bool = False,
        refusal: object,  # A union, or another type that is no class.
    ) -> RefusalMethodDecorator[T, Any]: ...
    def method(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        must_exist: bool = False,
        creates: bool = False,
        refusal: object = None,
    ) -> Any:
        """A decorator that makes a function a method. Its annotations are checked on each call.

        A plain `def` runs on the event loop, so it must not block. Its calls for one key can share a commit. An
        `async def` may wait, for entries or for other services, and has a commit of its own.

        Parameters may have defaults, but mypy expects every argument in a call. A `bytes` field of a Pydantic model is
        sent as text if it is valid UTF-8. An invalid result fails a called turn with `INVALID_STATE`. If a message has
        run the method, its result and a refusal's data are discarded unchecked.

        A message's run pauses at its own `await`s, so that callers come first. Coroutines that it starts with
        `asyncio.gather` do not pause.

        Args:
            function: Takes a `Turn`, and then positional parameters.
            name: Names the method in calls and in stored messages. Default: the function's name.
            must_exist: It does not run on an object without a row. A call then raises `NotFound`, and a message is
                kept as rejected.
            creates: A message or a timer creates the object again, even if it was sent before the object was deleted.
                By default it is kept as rejected.
            refusal: The type of the `data` of its `Rejected`, such as a dataclass. The data is then checked and decoded
                as a result is. Default: any JSON value.
        """

        def add(function: Callable[..., Any]) -> object:
            parts = (self._kind, _name_of(function, name), function, lambda: self._runtime.requests)
            method: Method[*tuple[Any, ...], Any]
            if refusal is None:
                method = Method(*parts, must_exist=must_exist, creates=creates)
            else:
                method = MethodWithRefusal(*parts, must_exist=must_exist, creates=creates, refusal=refusal)
            if self._kind.methods.setdefault(method.name, method) is not method:
                raise InvalidOption(f"{method} is defined already")
            return method

        return add if function is None else add(function)

    @overload
    def task(self, function: Callable[[Task, *Arguments], object], /) -> TaskDefinition[*Arguments]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        tries: int = 5,
        timeout: float = 300,
        limit: int = 256,
        then: None = None,
        on_failure: Method[TaskFailure, Any] | None = None,
    ) -> TaskDecorator[object]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        tries: int = 5,
        timeout: float = 300,
        limit: int = 256,
        then: Method[R, Any],
        on_failure: Method[TaskFailure, Any] | None = None,
    ) -> TaskDecorator[R]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        tries: int = 5,
        timeout: float = 300,
        limit: int = 256,
        then: None = None,
        on_failure: Method[TaskFailure, Any] | None = None,
        output: type[V],
        keep_output: float | timedelta | None = None,
    ) -> OutputTaskDecorator[object, V]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        tries: int = 5,
        timeout: float = 300,
        limit: int = 256,
        then: Method[R, Any],
        on_failure: Method[TaskFailure, Any] | None = None,
        output: type[V],
        keep_output: float | timedelta | None = None,
    ) -> OutputTaskDecorator[R, V]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        tries: int = 5,
        timeout: float = 300,
        limit: int = 256,
        then: Method[Any, Any] | None = None,
        on_failure: Method[TaskFailure, Any] | None = None,
        output: object,  # A union, or another type that is no class.
        keep_output: float | timedelta | None = None,
    ) -> OutputTaskDecorator[object, Any]: ...
    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        tries: int = 5,
        timeout: float = 300,
        limit: int = 256,
        then: Method[Any, Any] | None = None,
        on_failure: Method[TaskFailure, Any] | None = None,
        output: object = None,
        keep_output: float | timedelta | None = None,
    ) -> Any:
        """A decorator that makes a function a task: slow work that runs outside any turn, and outlives moves.

        An `async def` is cancelled when its attempt must stop. A plain `def` runs in a thread of its own. After a crash
        or a stop the function begins again, which does not count against `tries`. Raises `InvalidOption`.

        In a task's first 20 attempts, a failure does not count either if it follows a lost quota slot, an outage of the
        database, or a `Task.call` that has waited 25 seconds.

        While other threads compute, the start of a `def` task's thread is delayed by up to 30 seconds. In such a
        thread, `SystemExit` fails only the attempt. In an `async def`, it ends the process.

        Args:
            function: Takes a `Task`, and then positional parameters, whose annotations are checked.
            name: Names it in stored tasks. Default: the function's name.
            tries: The task fails after this many errors and timeouts, 1 to 1,000,000. Raising `Rejected` fails it at
                once.
            timeout: How many seconds one attempt may take. At most 7 days.
            limit: How many attempts of it run at a time in one process, 1 to 10,000.
            then: A method of this kind, which gets the result once. Without it, the result is dropped.
            on_failure: A method of this kind, which gets a `TaskFailure`. Without it, a failed task is kept until an
                operator deals with it.
            output: The type of the items that it gives to `Task.emit`, such as `str`, or `Any` for any JSON value.
            keep_output: How long the output stays after the task's end, 1 second to 365 days. Default: an hour.
        """
        options = TaskOptions(tries, timeout, limit, then, on_failure, output, keep_output)

        def add(function: Callable[..., Any]) -> object:
            parts = (self._kind, _name_of(function, name), function, options)
            task: TaskDefinition[*tuple[Any, ...]]
            task = TaskDefinition(*parts) if output is None else TaskWithOutput(*parts, self.at)
            if task.name in self._kind.tasks:
                raise InvalidOption(f"the task {task} is defined already")
            self._runtime.add_task(task)
            self._kind.tasks[task.name] = task
            return task

        return add if function is None else add(function)

    def table(
        self, name: str, /, *, key: str, version: int = 1
    ) -> Callable[[Callable[[str, T], R]], Callable[[str, T], R]]:
        """A decorator for the function that gives an object's rows in one of your own tables.

        Each commit that stores a state also stores its rows, and deleting the object deletes them. The function takes
        the key and a copy of the state. It must be pure, and not async. Annotate it as returning `Row`, `Row | None` or
        `list[Row]`, where `Row` is a class as for [`Table`][leasehold.Table]. A list may have 1,000 rows.

        If a fill cannot store an object's row, that object's turns still commit as long as they leave the row
        unchanged.

        Use it before the kind is given to `join`. Raises `InvalidOption`.

        Args:
            name: `TABLE` or `SCHEMA.TABLE`, without SQL's quotes. The default schema is `public`. SQLite ignores it.
            key: The column that holds the object's key. The row need not have it.
            version: Raise it when the function gives other rows with the same columns. The table is then filled again.
        """

        def add(function: Callable[[str, T], R]) -> Callable[[str, T], R]:
            if not isinstance(self._runtime, Unbound):
                raise InvalidOption(f"kind {self._kind.name} is in use already; define its table {name} before `join`")
            self._kind.tables.add(DerivedTable(name, key, version, function))
            return function

        return add

    @with_defaults_of_documents
    def live(
        self,
        model: type[L],
        /,
        *,
        must_exist: bool = False,
        save_delay: float | None = None,
        idle: float = 5,
        max_message_bytes: int = 512 * 1024,
        retry: float = 30,
    ) -> LiveObjects[L]:
        """Gives each key that is in use an instance of `model` in memory, at its owner, with its connections.

        Call it once for a kind, before or after joining. Raises `InvalidOption`.

        Args:
            model: A subclass of `Live`, which can be made without arguments.
            must_exist: Refuses an object without a row. A socket is then closed with 4404, and `use` raises `NotFound`.
            save_delay: Saves this many seconds after the first unsaved change, and sends at once. Clients then see
                changes that a crash can still lose. By default, what is sent waits until the changes are stored.
            idle: The instance ends after this many seconds without a connection or a `use`.
            max_message_bytes: A larger message closes its connection with 1009. For a `LiveDocument`, the default is
                64 MiB.
            retry: For how many seconds a save waits for a database that is away or overloaded.
        """
        definition = LiveDefinition(self._kind, model, must_exist, save_delay, idle, max_message_bytes, retry)
        if self._kind.live is not None:
            raise InvalidOption(f"kind {self._kind.name} is live already; keep what the first call returned")
        self._kind.live = definition
        return LiveObjects(definition, lambda: self._runtime.store)

    def __repr__(self) -> str:
        return f"<Kind {self._kind.name}>"


def _name_of(function: object, given: str | None) -> str:
    return getattr(function, "__name__", "") if given is None else given


def checked_kinds(kinds: Iterable[Kind[Any]]) -> list[Kind[Any]]:
    """Checks `kinds`, and reads the types of their methods and tasks, so that a bad type fails at the start."""
    listed = list(kinds) if isinstance(kinds, Iterable) else None
    if listed is None or not all(isinstance(kind, Kind) for kind in listed):
        raise InvalidOption("kinds must be a list of leasehold.Kind")
    for kind in listed:
        for method in kind._kind.methods.values():
            method._check_types()
        for task in kind._kind.tasks.values():
            task._check_types()
    return listed

"""Makes OpenTelemetry spans for calls, methods and tasks, if the application uses OpenTelemetry.

The package does not depend on OpenTelemetry, and only uses it if the application has imported and configured it. A
trace passes between processes in a line's field `trace`.
"""

import importlib
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from .._core.channel import Message


def _api() -> Any:
    """The module `opentelemetry.trace`, or `None` unless the application has set a tracer provider.

    It is not enough that the module is imported, because frameworks import it even if tracing is off.
    """
    api: Any = sys.modules.get("opentelemetry.trace")
    if api is None or isinstance(api.get_tracer_provider(), (api.ProxyTracerProvider, api.NoOpTracerProvider)):
        return None
    return api


def _propagator() -> Any:
    return importlib.import_module("opentelemetry.trace.propagation.tracecontext").TraceContextTextMapPropagator()


def _parent(line: Message) -> Any:
    return _propagator().extract({"traceparent": line["trace"]} if line.get("trace") else {})


def _attributes(line: Message) -> dict[str, str]:
    return {f"leasehold.{name}": line[name] for name in ("kind", "key", "method", "task") if name in line}


def current_trace() -> str | None:
    """The W3C `traceparent` of the current span."""
    carrier: dict[str, str] = {}
    if _api() is not None:
        _propagator().inject(carrier)
    return carrier.get("traceparent")


def call_span(line: Message) -> AbstractContextManager[None]:
    """A span around a call. Its context is added to the call's `line`."""
    return nullcontext() if (api := _api()) is None else _call_span(api, line)


@contextmanager
def _call_span(api: Any, line: Message) -> Iterator[None]:
    name = f"call {line['kind']}.{line['method']}"
    tracer = api.get_tracer("leasehold")
    with tracer.start_as_current_span(name, kind=api.SpanKind.CLIENT, attributes=_attributes(line)):
        line["trace"] = current_trace()
        yield


@contextmanager
def attempt_span(line: Message) -> Iterator[None]:
    """A span around the function of a task. It continues the trace of the turn that started the task."""
    if (api := _api()) is None:
        yield
        return
    name = f"task {line['kind']}.{line['task']}"
    tracer = api.get_tracer("leasehold")
    attributes = {**_attributes(line), "leasehold.attempt": line["count"]}
    with tracer.start_as_current_span(name, _parent(line), api.SpanKind.CONSUMER, attributes):
        yield


class RunTrace:
    """The spans of one run at its owner. Times are those of `time.time_ns`."""

    def __init__(self, api: Any, line: Message) -> None:
        self._api = api
        self._tracer = api.get_tracer("leasehold")
        self._waiting_since = time.time_ns()
        parent = _parent(line)
        kind = api.SpanKind.CONSUMER if line.get("message") else api.SpanKind.SERVER
        self._span = self._tracer.start_span(f"run {line['kind']}.{line['method']}", parent, kind, _attributes(line))
        self._context = api.set_span_in_context(self._span)

    @staticmethod
    def of(line: Message) -> "RunTrace | None":
        return None if (api := _api()) is None else RunTrace(api, line)

    def step(self, name: str, began: int, ended: int | None = None) -> None:
        self._tracer.start_span(name, self._context, start_time=began).end(ended)

    @contextmanager
    def method(self, load: tuple[int, int] | None) -> Iterator[None]:
        """A span around the method. It first records the wait for the turn, and the `load` within that wait.

        `load` has the times at which the object's load began and ended.
        """
        self.step("wait", self._waiting_since)
        if load is not None:
            load_began, load_ended = load
            if load_ended > self._waiting_since:
                self.step("load", max(load_began, self._waiting_since), load_ended)

        try:
            with self._tracer.start_as_current_span("method", self._context):
                yield
        finally:
            self._waiting_since = time.time_ns()

    def end(self, failure: str | None) -> None:
        if failure is not None:
            self._span.set_status(self._api.StatusCode.ERROR, failure)
        self._span.end()

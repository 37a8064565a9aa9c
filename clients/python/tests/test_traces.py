"""Traces, with the OpenTelemetry SDK."""

import subprocess
import sys

import pytest
from leasehold import Kind, MethodError
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from rooms import broken, note, opened, run


@pytest.fixture
def spans(monkeypatch):
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    # `set_tracer_provider` cannot be undone.
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)
    return exporter.get_finished_spans


def tree(spans, parent=None):
    return {it.name: tree(spans, it.context.span_id) for it in spans if (it.parent and it.parent.span_id) == parent}


async def m12_one_trace_shows_a_call_and_the_message_that_follows(spans):
    async with opened() as shop:
        with trace.get_tracer("test").start_as_current_span("request"):
            await run(lambda room: room.send(note, "b", "hi"))
        await shop.test.deliver()
    steps = {"wait": {}, "load": {}, "method": {}, "commit": {}}
    assert tree(spans()) == {"request": {"call room.do": {"run room.do": steps | {"method": {"run room.note": steps}}}}}
    named = {it.name: it for it in spans()}
    assert [named[name].kind.name for name in ("call room.do", "run room.do", "run room.note")] == [
        "CLIENT",
        "SERVER",
        "CONSUMER",
    ]
    assert named["run room.note"].attributes == {
        "leasehold.kind": "room",
        "leasehold.key": "b",
        "leasehold.method": "note",
    }


async def j8_an_attempt_and_its_calls_continue_the_trace_of_the_turn(spans):
    jobs = Kind("job", initial=int)
    report = jobs.method(name="report")(lambda _: None)

    @jobs.task
    async def work(task):
        await task.call(report)

    async with opened(jobs) as shop:
        with trace.get_tracer("test").start_as_current_span("request"):
            async with jobs.open("a") as turn:
                work.start(turn)
        await shop.test.deliver()
    assert list(tree(spans())["request"]["task job.work"]["call job.report"]) == ["run job.report"]


async def m12_a_method_that_fails_marks_its_spans(spans):
    async with opened():
        broken.add("bad")
        with pytest.raises(MethodError):
            await note.call("a", "bad")
    assert {it.name for it in spans() if not it.status.is_ok} == {"call room.note", "run room.note", "method"}


async def m12_without_a_provider_no_line_has_a_trace():
    async with opened() as shop:
        await run(lambda room: room.send(note, "b", "hi"))
        assert shop.sent("commit") and "trace" not in str(shop.lines)


def m12_the_package_does_not_import_opentelemetry():
    check = "import sys, leasehold, leasehold.asgi; sys.exit('opentelemetry' in sys.modules)"
    subprocess.run([sys.executable, "-B", "-c", check], timeout=60, check=True)

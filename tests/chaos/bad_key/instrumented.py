"""app.py under Sentry, with its profiler, and OpenTelemetry. Neither sends anything."""

import fastapi
import sentry_sdk
from opentelemetry import trace
from opentelemetry.instrumentation.asgi import OpenTelemetryMiddleware
from opentelemetry.sdk.trace import TracerProvider
from sentry_sdk.integrations.asyncio import enable_asyncio_integration

from chaos.bad_key.app import serve


class Discard(sentry_sdk.Transport):
    def capture_envelope(self, envelope: object) -> None:
        pass


async def wrap_tasks(_: fastapi.FastAPI):
    enable_asyncio_integration()
    yield


sentry_sdk.init(
    dsn="http://key@127.0.0.1/1",
    transport=Discard,
    traces_sample_rate=1,
    profile_session_sample_rate=1,
    profile_lifecycle="trace",
)
trace.set_tracer_provider(TracerProvider())

app = fastapi.FastAPI(lifespan=wrap_tasks)
app.add_middleware(OpenTelemetryMiddleware)
serve(app)

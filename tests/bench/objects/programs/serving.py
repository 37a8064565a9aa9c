"""The HTTP server of each program: FastAPI on plain uvicorn. Each program has a twin for Node.js, in Fastify."""

import time

import uvicorn
from fastapi import FastAPI

app = FastAPI()


def spend_cpu() -> None:
    """For 2 ms."""
    end = time.thread_time() + 0.002
    while time.thread_time() < end:
        pass


async def serve(port: str) -> None:
    app.get("/ready")(lambda: True)
    await uvicorn.Server(uvicorn.Config(app, port=int(port), log_level="warning", access_log=False)).serve()

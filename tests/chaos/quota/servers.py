"""The web server that the quota demo protects, the applications that call it, and the arithmetic on its notes."""

import collections
import itertools
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from testbed.calls import call, connect
from testbed.waiting import PATIENCE

# How long requests take, in turn. At 5 a second the slow ones would overlap four deep without the second limit.
DURATIONS = (0.8, 0.6, 0.4, *[0.05] * 37)

Note = collections.namedtuple("Note", "began ended agent epoch")


def post(address, path, body):
    """One JSON request; the status and the text of its answer."""
    connection = connect(address, timeout=2 * PATIENCE)
    status, _, text = call(connection, f"POST {path}", body, Leasehold_Timeout=f"{PATIENCE:.0f}s")
    return status, text


def serve(answer):
    """Serves `answer(path, body)` as JSON on a free port; the address."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            question = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            body = json.dumps(answer(self.path, question)).encode()
            try:
                self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
            except ConnectionError:
                pass  # The executor was killed, or has cancelled the call.

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_port}"


class WebServer:
    """Somebody's API. It enforces nothing and notes each request."""

    def __init__(self):
        self.notes, self.durations = [], itertools.cycle(DURATIONS)
        self.address = serve(self.answer)

    def answer(self, _, caller):
        began = time.monotonic()
        time.sleep(next(self.durations))
        self.notes.append(Note(began, time.monotonic(), **caller))


def application(web):
    """Starts a bridged application that calls the web server once for each question; its address."""

    def answer(path, question):
        return {"answer": post(web.address, "/", {"agent": path, "epoch": question["epoch"]})[0]}

    return serve(answer)


def most_at_once(notes):
    """The most requests that were open at one instant."""
    steps = sorted([(note.began, 1) for note in notes] + [(note.ended, -1) for note in notes])
    return max(itertools.accumulate(step for _, step in steps))


def greatest_burst(notes, allowed):
    """Over all intervals: the most requests that began in one beyond `allowed(start, end)`."""
    times = sorted(note.began for note in notes)
    pairs = itertools.combinations_with_replacement(enumerate(times), 2)
    return max(last - first + 1 - allowed(start, end) for (first, start), (last, end) in pairs)

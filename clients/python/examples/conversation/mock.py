"""Stands in for a language model and a payment provider. It keeps its last 10,000 calls of each.

POST /answers    Streams JSON lines for 10 s. It cannot resume: each call begins another text. The last line has a
                 price if the prompt says "buy". That is the next number in the prompt, or 20.
POST /payments   Fails twice for each idempotency key, and declines more than 100.
GET /calls       The calls of both.
PUT /hold        Answers wait before their last word, until `DELETE /hold`.
"""

import json
import random
import re
import sys
import threading
import time
from collections import deque
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

VOCABULARY = ("a", "lease", "shard", "owner", "moves", "holds", "every", "key", "until", "the", "next", "turn", "ends")
WORDS = 20
WORD_S = 0.5
LONGEST_HOLD_S = 600
USUAL_PRICE = 20
CARD_LIMIT = 100
FAILURES = 2
CALLS_KEPT = 10_000


class Mock(ThreadingHTTPServer):
    request_queue_size = 1024

    def __init__(self, host: str = "127.0.0.1", port: int = 0) -> None:
        super().__init__((host, port), Handler)
        self.url = f"http://{host}:{self.server_port}"
        self.answers: deque[dict[str, Any]] = deque(maxlen=CALLS_KEPT)
        self.payments: deque[dict[str, Any]] = deque(maxlen=CALLS_KEPT)
        self.may_finish = threading.Event()
        self.may_finish.set()

    def start(self) -> str:
        """Serves in a thread, and returns its URL."""
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self.url


class Handler(BaseHTTPRequestHandler):
    server: Mock

    def route(self) -> None:
        try:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}")
        except ValueError:
            return self.reply(400, "the body is not JSON")

        call = {"id": self.headers["Idempotency-Key"], "caller": self.client_address[0]}
        match self.command, self.path, body:
            case "POST", "/answers", {"context": [*_, str()]}:
                self.answer(body | call)
            case "POST", "/payments", {"account": str(), "price": int()}:
                self.charge(body | call)
            case "GET", "/calls", _:
                self.reply(200, {"answers": list(self.server.answers), "payments": list(self.server.payments)})
            case "PUT", "/hold", _:
                self.server.may_finish.clear()
                self.reply(200, None)
            case "DELETE", "/hold", _:
                self.server.may_finish.set()
                self.reply(200, None)
            case _:
                self.reply(400, "there is no such route, or its body lacks a field")

    do_GET = do_POST = do_PUT = do_DELETE = route

    def answer(self, call: dict[str, Any]) -> None:
        words = [f"{word} " for word in random.choices(VOCABULARY, k=WORDS)]
        purchase = re.search(r"\bbuy\b\D*(\d{0,9})", call["context"][-1], re.IGNORECASE)
        call |= {"text": "".join(words), "state": "running"}
        self.server.answers.append(call)

        try:
            self.reply(200)
            for number, word in enumerate(words, 1):
                time.sleep(WORD_S)
                if number == WORDS:
                    self.server.may_finish.wait(LONGEST_HOLD_S)
                self.write({"text": word})
            self.write({"price": int(purchase[1] or USUAL_PRICE) if purchase else None})
            call["state"] = "complete"
        except OSError:
            call["state"] = "cut"

    def charge(self, call: dict[str, Any]) -> None:
        earlier = sum(it["id"] == call["id"] for it in list(self.server.payments))
        if call["price"] > CARD_LIMIT:
            status = 402
        elif earlier < FAILURES:
            status = 503
        else:
            status = 200
        self.server.payments.append(call | {"status": status})
        self.reply(status, {"receipt": f"R-{call['id']}"} if status == 200 else None)

    def reply(self, status: int, *lines: object) -> None:
        self.send_response_only(status)
        self.end_headers()
        for line in lines:
            self.write(line)

    def write(self, line: object) -> None:
        self.wfile.write(f"{json.dumps(line)}\n".encode())


if __name__ == "__main__":
    if not (address := re.fullmatch(r"(\S+):(\d+)", " ".join(sys.argv[1:]))):
        sys.exit("usage: python -m conversation.mock HOST:PORT")
    Mock(address[1], int(address[2])).serve_forever()

"""The kinds and methods of executor.py and worker.py."""

from leasehold import Kind, Turn

LINE = "0123456789" * 10

counters = Kind("counter", initial=lambda: {"n": 0})
rooms, senders, receivers = (Kind(name, initial=dict) for name in ("room", "sender", "receiver"))
KINDS = [counters, rooms, senders, receivers]


@counters.method
def increment(counter: Turn[dict]) -> int:
    counter.state["n"] += 1
    return counter.state["n"]


@rooms.method
def append(room: Turn[dict], lines: int) -> None:
    for _ in range(lines):
        room.log("chat").append(LINE)


@senders.method
def send(sender: Turn[dict], number: int) -> None:
    """The rows of the two entries tell when each side committed."""
    sender.log("sent").append(number)
    sender.send(receive, f"to-{sender.key}", number)


@receivers.method
def receive(receiver: Turn[dict], number: int) -> None:
    receiver.log("received").append(number)

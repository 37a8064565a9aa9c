"""Where the work of one key's live object waits for the pacer, so that a crowd leaves the event loop to others (B4).

Messages and writes share a lane. A socket keeps its turn until it has taken its output or makes us wait, so input is
handled no faster than its output is written. Arrivals have a lane of their own, so that a newcomer need not wait for
what the whole room is still owed.
"""

from collections.abc import Hashable

from ..pacer import Pacer

# Slices of 50 ms. Shorter ones would leave live objects too little of an event loop that is busy with requests.
SLICE_SCALE = 10


class Lanes:
    __slots__ = ("arrivals", "pacer", "traffic")

    def __init__(self, pacer: Pacer, key: str) -> None:
        self.pacer = pacer
        # For `connect`, `disconnect`, and the first write to each socket.
        self.arrivals: Hashable = (key, "arrivals")
        # For `message`, and all later writes.
        self.traffic: Hashable = key

"""One call on a shard, as the service sees it."""

from typing import Generic, Self, TypeVar

from ._core.admission import AdmittedCall
from ._core.executor import Executor
from ._lease import Lease

S = TypeVar("S")


class Entry(Generic[S]):
    """One call on a shard: `async with`, or `with` in a thread. A hand-over waits for the block; a loss does not."""

    __slots__ = ("_call", "_executor", "_patience", "epoch", "lease", "shard", "state")

    state: S
    """What `on_assigned` or `on_promoted` returned. All calls on the shard share it."""
    epoch: int
    """The fencing token for this call's writes."""
    lease: Lease
    """The lease under which the call was admitted."""
    _call: AdmittedCall

    def __init__(self, executor: Executor, shard: int, patience: float) -> None:
        self._executor = executor
        self.shard = shard
        """The shard's number."""
        self._patience = patience

    async def __aenter__(self) -> Self:
        membership = self._executor.membership
        call = membership.admit(self.shard) or await membership.admit_within(self.shard, self._patience)
        return self._begin(call)

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        self._call.end()

    def __enter__(self) -> Self:
        return self._begin(self._executor.membership.admit_in_thread(self.shard, self._patience))

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self._call.end()

    def _begin(self, call: AdmittedCall) -> Self:
        held = call.held
        self._call = call
        self.state = held.state
        self.epoch = held.epoch
        self.lease = held.lease
        return self

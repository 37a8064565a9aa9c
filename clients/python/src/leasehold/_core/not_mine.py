"""Why a call is not served here, and the HTTP response that says so."""

from dataclasses import dataclass

from .responses import PROBLEM_HEADERS, ErrorWithResponse, problem_body

RETRY_AFTER_MS = 50
NO_SHARD = -1


@dataclass(frozen=True, slots=True)
class Owner:
    """The process that owns a shard."""

    name: str
    """Its name in the cluster."""
    address: str
    """The `host:port` that it gave for callers."""
    epoch: int
    """The epoch under which it owns the shard."""
    tunnelled: bool = False
    """Whether `address` is that of its gateway. Then a request needs the header `Leasehold-Key`."""


class NotMine(ErrorWithResponse):
    """A shard is not served here now. Its HTTP response promises that nothing of the request ran."""

    def __init__(
        self, shard: int, reason: str, message: str, owner: Owner | None = None, details: dict[str, str] | None = None
    ) -> None:
        """Makes a refusal.

        Args:
            details: More fields for `body`.
        """
        super().__init__(reason, message)
        self.shard = shard
        """The shard's number, or -1 if `new_key` found no shard."""
        self.reason = reason
        """Why the shard is not served here.

        It is `WRONG_OWNER` (421; go to `owner`), `HANDOFF_IN_PROGRESS`, `SHARD_UNASSIGNED` or `SHARDING_NOT_READY`
        (503; wait and retry), or `INVALID_FIELD` (400; there is no such shard).
        """
        self.owner = owner
        """The process to redirect to. Without one, wait and retry."""
        self._details = details or {}

    @property
    def parked(self) -> bool:
        """Whether nobody serves the shard until an operator unparks it, so that waiting does not help."""
        return "parked" in self._details

    @property
    def status(self) -> int:
        """The HTTP status."""
        return {"WRONG_OWNER": 421, "INVALID_FIELD": 400}.get(self.reason, 503)

    @property
    def headers(self) -> dict[str, str]:
        """The headers of the HTTP response."""
        headers = PROBLEM_HEADERS | {"leasehold-shard": "none" if self.shard == NO_SHARD else str(self.shard)}
        if self.owner is not None:
            headers["leasehold-owner"] = f"{self.owner.name} {self.owner.address}"
            headers["leasehold-epoch"] = str(self.owner.epoch)
        if self.status == 503:
            headers["retry-after"] = "1"
        return headers

    @property
    def body(self) -> bytes:
        """The body of the HTTP response, as `application/problem+json`."""
        retry = {"retry_after_ms": RETRY_AFTER_MS} if self.status == 503 else {}
        return problem_body(self.status, self.reason, self.message, {**self._details, **retry})


def no_shard(why: str) -> NotMine:
    """A refusal that names no shard. A gateway may retry the request on any executor."""
    return NotMine(NO_SHARD, "SHARDING_NOT_READY", why)


def wrong_owner(shard: int, owner: Owner, owner_id: str | None, revision: int | None) -> NotMine:
    """The refusal that redirects. The holder may leave out the owner's id and the routing table's revision."""
    how = " with the header Leasehold-Key" if owner.tunnelled else ""
    message = f"shard {shard} is owned by {owner.name} at epoch {owner.epoch}; send the call to {owner.address}{how}"
    known = {"shard": shard, "owner": owner.name, "address": owner.address, "owner_id": owner_id, "revision": revision}
    details = {name: str(value) for name, value in known.items() if value is not None}
    return NotMine(shard, "WRONG_OWNER", message, owner, details)


def unavailable(shard: int, reason: str, message: str, executor: str, *, parked: bool = False) -> NotMine:
    """A refusal that asks the caller to wait."""
    if reason == "SHARDING_NOT_READY":
        return NotMine(shard, reason, message, details={"executor": executor})
    details = {"shard": str(shard), "why": message.split(": ", 1)[-1]}
    return NotMine(shard, reason, message, details=details | ({"parked": "true"} if parked else {}))


def no_such_shard(shard: int, count: int) -> NotMine:
    """The refusal of a number that is not below the shard count."""
    details = {"field": "shard", "value": str(shard), "accepted": f"0 to {count - 1}"}
    return NotMine(
        shard, "INVALID_FIELD", f'shard: "{shard}" is not accepted; expected 0 to {count - 1}', None, details
    )

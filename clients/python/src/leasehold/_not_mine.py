"""Why a call is not served here, and the HTTP response that says so."""

import json
from dataclasses import dataclass

from ._errors import LeaseholdError

RETRY_AFTER_MS = 50
# The start of a problem's `type`. It is an identifier, not a link.
PROBLEM_TYPE = "https://github.com/leasehold/leasehold/blob/main/docs/errors.md#"


@dataclass(frozen=True, slots=True)
class Owner:
    """The process that owns a shard. If `tunnelled`, `address` is its gateway's, which needs `Leasehold-Key`."""

    name: str
    address: str
    epoch: int
    tunnelled: bool = False


class NotMine(LeaseholdError):
    """A shard is not served here now. Nothing was done, so the call is safe to repeat.

    `reason` is `WRONG_OWNER` (421; go to `owner`), `HANDOFF_IN_PROGRESS`, `SHARD_UNASSIGNED` or `SHARDING_NOT_READY`
    (503; wait and retry), or `INVALID_FIELD` (400; there is no such shard).
    """

    def __init__(
        self, shard: int, reason: str, message: str, owner: Owner | None = None, details: dict[str, str] | None = None
    ) -> None:
        super().__init__(reason, message)
        self.shard = shard
        self.reason = reason
        self.owner = owner
        self._details = details or {}

    @property
    def status(self) -> int:
        """The HTTP status."""
        return {"WRONG_OWNER": 421, "INVALID_FIELD": 400}.get(self.reason, 503)

    @property
    def headers(self) -> dict[str, str]:
        """The headers of the HTTP response."""
        headers = {"content-type": "application/problem+json", "leasehold-shard": str(self.shard)}
        if self.owner is not None:
            headers["leasehold-owner"] = f"{self.owner.name} {self.owner.address}"
            headers["leasehold-epoch"] = str(self.owner.epoch)
        if self.status == 503:
            headers["retry-after"] = "1"
        return headers

    @property
    def body(self) -> bytes:
        """The body of the HTTP response, as `application/problem+json`."""
        name = self.reason.lower()
        problem: dict[str, object] = {
            **self._details,
            "type": PROBLEM_TYPE + name,
            "title": name.replace("_", " "),
            "status": self.status,
            "detail": self.message,
            "reason": self.reason,
        }
        if self.status == 503:
            problem["retry_after_ms"] = RETRY_AFTER_MS
        return json.dumps(problem, separators=(",", ":"), sort_keys=True).encode() + b"\n"


def wrong_owner(shard: int, owner: Owner, owner_id: str | None, revision: int | None) -> NotMine:
    """The refusal that redirects. The holder may leave out the owner's id and the routing table's revision."""
    how = " with the header Leasehold-Key" if owner.tunnelled else ""
    message = f"shard {shard} is owned by {owner.name} at epoch {owner.epoch}; send the call to {owner.address}{how}"
    known = {"shard": shard, "owner": owner.name, "address": owner.address, "owner_id": owner_id, "revision": revision}
    details = {name: str(value) for name, value in known.items() if value is not None}
    return NotMine(shard, "WRONG_OWNER", message, owner, details)


def unavailable(shard: int, reason: str, message: str, executor: str) -> NotMine:
    """A refusal that asks the caller to wait."""
    if reason == "SHARDING_NOT_READY":
        return NotMine(shard, reason, message, details={"executor": executor})
    return NotMine(shard, reason, message, details={"shard": str(shard), "why": message.split(": ", 1)[-1]})


def no_such_shard(shard: int, count: int) -> NotMine:
    """The refusal of a number that is not below the shard count."""
    details = {"field": "shard", "value": str(shard), "accepted": f"0 to {count - 1}"}
    return NotMine(
        shard, "INVALID_FIELD", f'shard: "{shard}" is not accepted; expected 0 to {count - 1}', None, details
    )

"""Own shards in an asyncio service.

    async with leasehold.join("m1:7470", address="10.0.0.7:8080", handler=Carts()) as shards:
        async with shards.enter("tenant-42") as cart:  # or raises NotMine
            await cart.state.add(item, cart.epoch)

`leasehold.asgi` has middleware for web services, and `leasehold.testkit` tests a handler without a cluster.
"""

from ._entry import Entry
from ._errors import Fenced, InvalidOption, LeaseholdError, LeaseOver, Lost, Over, QuotaError
from ._handler import Handler
from ._lease import Lease
from ._not_mine import NotMine, Owner
from ._options import Options
from ._quotas import Quotas, Reservation
from ._shards import Shards, join

__all__ = [
    "Entry",
    "Fenced",
    "Handler",
    "InvalidOption",
    "Lease",
    "LeaseOver",
    "LeaseholdError",
    "Lost",
    "NotMine",
    "Options",
    "Over",
    "Owner",
    "QuotaError",
    "Quotas",
    "Reservation",
    "Shards",
    "join",
]

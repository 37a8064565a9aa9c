"""The kind `profile` of app.py in three releases of one service. profiles.mjs and profiles.rs are its twins.

  1  {"name": "", "visits": 0, "address": {"city": ""}, "phones": [{"number": ""}], "devices": {"KEY": {"seen": 0}}}
  2  adds `email`, an address's `zip`, a phone's `label` and a device's `system`, all optional strings
  3  renames `name` to `title`

`POST /profile` assigns `state` if it is given. Otherwise it adds 1 to `visits` and to each `seen`,
appends "!" to `city`, and reverses `phones`. It answers the state after that.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import leasehold
from pydantic import BaseModel, TypeAdapter
from starlette.requests import Request
from starlette.responses import Response


class Address1(BaseModel):
    city: str = ""


class Address2(Address1):
    zip: str | None = None


class Phone1(BaseModel):
    number: str


class Phone2(Phone1):
    label: str | None = None


@dataclass
class Device1:
    seen: int


@dataclass
class Device2(Device1):
    system: str | None = None


@dataclass
class Profile1:
    name: str = ""
    visits: int = 0
    address: Address1 = field(default_factory=Address1)
    phones: list[Phone1] = field(default_factory=list)
    devices: dict[str, Device1] = field(default_factory=dict)


class Additions(BaseModel):
    visits: int = 0
    email: str | None = None
    address: Address2 = Address2()
    phones: list[Phone2] = []
    devices: dict[str, Device2] = {}


class Profile2(Additions):
    name: str = ""


class Profile3(Additions):
    title: str = ""


def rename(row: dict[str, Any]) -> dict[str, Any]:
    if "name" in row:
        row.setdefault("title", row.pop("name"))
    return row


def profile_endpoint(shards: leasehold.Shards[Any], release: int) -> Callable[[Request], Awaitable[Response]]:
    initial = (Profile1, Profile2, Profile3)[release - 1]
    profiles = shards.objects("profile", initial=initial, migrate=rename if release == 3 else None)

    async def profile(request: Request) -> Response:
        body, adapter = await request.json(), TypeAdapter(initial)
        async with profiles.open(body["key"]) as turn:
            if "state" in body:
                turn.state = adapter.validate_python(body["state"])
            else:
                turn.state.visits += 1
                turn.state.address.city += "!"
                turn.state.phones.reverse()
                for device in turn.state.devices.values():
                    device.seen += 1
        return Response(adapter.dump_json(turn.state))

    return profile

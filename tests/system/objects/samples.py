"""A row with a column of each common type, for people.py. A test gives as text what JSON has no type for."""

from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from pydantic import BaseModel, Field

FROM_TEXT: dict[str, Callable[[str], object]] = {
    "big": int,
    "ratio": float,
    "price": Decimal,
    "exact": Decimal,
    "at": datetime.fromisoformat,
    "day": date.fromisoformat,
    "clock": time.fromisoformat,
    "uuid": UUID,
    "data": bytes.fromhex,
}


class Sample(BaseModel):
    """Its fields are `Any`, so that the column refuses a value, and not Pydantic."""

    text: Any = None
    short: Any = None
    odd: Any = Field(None, serialization_alias='it\'s "odd"; $1 --')
    flag: Any = None
    small: Any = None
    big: Any = None
    ratio: Any = None
    price: Any = None
    exact: Any = None
    at: Any = None
    day: Any = None
    clock: Any = None
    uuid: Any = None
    data: Any = None
    mood: Any = None
    words: Any = None
    grid: Any = None
    doc: Any = None


def sample_of(given: dict[str, Any]) -> Sample:
    return Sample(**{name: FROM_TEXT[name](it) if name in FROM_TEXT else it for name, it in given.items()})

"""The random choices of one seed, and the few features that it has."""

import random
from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import NamedTuple, TypeVar

T = TypeVar("T")


class Feature(Enum):
    ENTRIES = auto()
    MESSAGES = auto()
    TIMERS = auto()
    ALARMS = auto()
    TASKS = auto()
    OUTPUTS = auto()
    FOLLOWERS = auto()
    IDEMPOTENCY = auto()
    ERRORS = auto()
    BAD_INPUT = auto()
    DELETIONS = auto()
    MOVES = auto()
    UNKNOWN_COMMITS = auto()
    OUTAGES = auto()
    WAITS = auto()
    TABLES = auto()
    LIVE = auto()
    DOCUMENT = auto()


class Option(NamedTuple):
    """One way to go on. It is open only if the seed has all the features that it `needs`."""

    weight: float
    make: Callable[[], object]
    needs: Iterable[Feature] = ()


class Dice(random.Random):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        common = [it for it in Feature if it not in (Feature.LIVE, Feature.DOCUMENT)]
        self.features: set[Feature] = set(self.sample(common, self.randint(3, 7)))
        self.features.update(self.choice([[], [], [Feature.LIVE], [Feature.LIVE], [Feature.LIVE, Feature.DOCUMENT]]))
        if Feature.OUTPUTS in self.features:
            self.features.add(Feature.TASKS)
        self._count = 0

    def has(self, *features: Feature) -> bool:
        return self.features.issuperset(features)

    def chance(self, probability: float, *needs: Feature) -> bool:
        return self.has(*needs) and self.random() < probability

    def one_of(self, *values: T) -> T:
        return self.choice(values)

    def follow(self, options: Iterable[Option]) -> None:
        """Goes on in one of the open ways."""
        possible = [it for it in options if it.weight > 0 and self.has(*it.needs)]
        [option] = self.choices(possible, [it.weight for it in possible])
        option.make()

    def fresh(self) -> int:
        """A number that this seed has not used yet, from 1 on."""
        self._count += 1
        return self._count

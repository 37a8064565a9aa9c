"""Makes a scenario from a seed.

The scenario has a pace, so all that a step causes has come to rest before the next begins. Work overlaps only in an
*episode*, in which one thing is held up while further steps arrive behind it, in a known order.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from drift.dice import Dice, Feature, Option
from drift.handlers import CLIENTS, LOADED, SHORT_SAVE_DELAY_MS, Handlers
from drift.language import DELETIONS, Scenario, Script, Step
from drift.rows import QUERIES, TABLES
from drift.turns import MAX_DEPTH, MENDED, NAMES, SECOND_MS, SPARE_KEY, UPDATES, Place, Turns

# No pause or time limit of live objects ends near a multiple of this, so none races with a step.
PACE_MS = 430
FIRST_BACK_OFF_MS = 250
LONGEST_BACK_OFF_MS = 10_000
# Longer than an instance that has ended waits for its handlers.
WIND_DOWN_MS = 5 * PACE_MS
# Longer than a save with a short `retry` waits for the database.
LONG_OUTAGE_MS = 30 * PACE_MS
# Longer than any chain of timers and retries.
DRAIN_MS = 100_000


def generate(seed: int) -> Scenario:
    return Generator(Dice(seed)).scenario()


class Generator:
    def __init__(self, dice: Dice) -> None:
        self._dice = dice
        self._keys = ["a", "b", "c"][: dice.one_of(1, 2, 2, 3)]
        self._handlers = Handlers(dice)
        self._turns = Turns(dice, self._keys, self._handlers.options)
        self._steps: list[Step] = []
        self._clients: list[str] = []
        self._present: list[str] = []
        self._arrivals = 0
        # The background steps of the current episode. `None` outside of one.
        self._waiting: list[str] | None = None
        # The key at which somebody has arrived in this episode, and may still wait for the load.
        self._loading: str | None = None
        # The clients whose messages the episode holds up.
        self._held: list[str] = []
        # The keys whose model a turn of this episode may make obsolete.
        self._outdated: set[str] = set()
        # Rust runs `load` before it reads a document's updates, and the others after. That shows if those are damaged.
        # And an instance that stops because its `event` has failed need not reload.
        self._compares_marks = not dice.has(Feature.DOCUMENT) and not {"event", "reload"} <= set(self._handlers.options)
        self._readers: list[str] = []

    def scenario(self) -> Scenario:
        dice = self._dice
        scenario: Scenario = {"pace": PACE_MS}
        if dice.has(Feature.TABLES):
            scenario["tables"] = TABLES
        if dice.has(Feature.ALARMS):
            scenario["on_alarm"] = self._turns.alarm_script()
        if dice.has(Feature.LIVE):
            scenario["live"] = self._handlers.options
            self._first_arrival()

        length = dice.randint(6, 24)
        while len(self._steps) < length:
            dice.follow([*self._plain_steps(), *self._disturbances()])
        self._ending()
        return scenario | {"steps": self._steps}

    def _add(self, **step: Any) -> None:
        self._steps.append(step)

    def _add_request(self, step: Step) -> None:
        """Adds a step that an episode may hold up."""
        if self._waiting is not None:
            step["as"] = f"step {self._dice.fresh()}"
            self._waiting.append(step["as"])
            self._avoid_late_events(step)
        self._steps.append(step)

    def _avoid_late_events(self, step: Step) -> None:
        """An obsolete instance may end before or after the next turn in the key's queue, so that publishes nothing."""
        key = step.get("call") or step.get("open")
        if key is None:
            return

        if key in self._outdated:
            step["do"] = [action for action in step["do"] if action[0] != "publish"]
        if self._handlers.may_be_outdated_by(step["do"]):
            self._outdated.add(key)

    def _key(self) -> str:
        return self._dice.choice(["a", *self._keys])

    def _plain_steps(self) -> list[Option]:
        may_arrive = self._loading is None
        return [
            Option(4 if self._dice.has(Feature.LIVE) else 8, self._turn),
            Option(1, self._read),
            Option(3 * (may_arrive and len(self._clients) < len(CLIENTS)), self._connect, [Feature.LIVE]),
            Option(1.5 * may_arrive, self._use, [Feature.LIVE]),
            Option(6 * bool(self._speakers()), self._say),
            Option(0.7 * bool(self._present), self._leave),
            Option(1 * bool(self._present), lambda: self._add(heard=self._dice.choice(self._present))),
        ]

    def _disturbances(self) -> list[Option]:
        dice = self._dice
        has_times = any(dice.has(it) for it in (Feature.TIMERS, Feature.ALARMS, Feature.TASKS))
        # A reader may lag, and so miss the items that a deletion or another attempt replaces at once.
        keeps_items = not dice.has(Feature.DELETIONS) and not dice.has(Feature.ERRORS)
        return [
            Option(3 * has_times, lambda: self._add(advance=dice.one_of(1, 1, 2, 3, 12) * SECOND_MS)),
            Option(2 * keeps_items, lambda: self._read_output(self._key(), dice.choice(NAMES)), [Feature.OUTPUTS]),
            Option(1, lambda: self._add(sql=dice.choice(QUERIES)), [Feature.TABLES]),
            Option(1, self._follow, [Feature.FOLLOWERS]),
            Option(1.5, self._move, [Feature.MOVES]),
            Option(1.5, self._move_during_work, [Feature.MOVES]),
            Option(2, self._unknown_commit, [Feature.UNKNOWN_COMMITS]),
            Option(1, self._slow_database, [Feature.OUTAGES]),
            Option(1, self._absent_database, [Feature.OUTAGES]),
            Option(0.3, lambda: self._add(database="rewound"), [Feature.OUTAGES]),
            Option(1.5, self._held_turn, [Feature.WAITS]),
            Option(1.5 * bool(self._present), self._held_handler, [Feature.WAITS]),
            Option(1.5, self._held_task, [Feature.WAITS, Feature.TASKS]),
            Option(1, self._failing_message, [Feature.ERRORS, Feature.MESSAGES]),
        ]

    # Plain steps

    def _turn_step(self, key: str, *, may_chain: bool) -> Step:
        dice = self._dice
        method = dice.one_of("block", "block", "run", "run", "run", "run_async", "run_existing", "run_creating")
        place = Place(key, may_wait=method in ("block", "run_async"), may_chain=may_chain, has_caller=True)
        script = self._turns.script(place)

        step: Step = {"open" if method == "block" else "call": key, "do": script}
        if method not in ("block", "run"):
            step["method"] = method
        if dice.chance(0.5, Feature.IDEMPOTENCY):
            step["idempotency_key"] = dice.one_of("i", "j")
        return step

    def _turn(self) -> None:
        key = self._key()
        # A turn behind a load would race with the `connect` or the `use` that follows the load.
        if key == self._loading:
            key = "y"
        self._add_request(self._turn_step(key, may_chain=self._waiting is None))

    def _read(self) -> None:
        dice = self._dice
        key = self._key()
        reads: list[Step] = [{"read": key}, {"keys": dice.one_of({}, {"after": "a"}, {"limit": 1})}]
        reads += [{"page": key, "of": of, "range": self._turns.range_in(of)} for of in self._turns.collections]
        if dice.has(Feature.DOCUMENT):
            reads.append({"updates": key})
        self._add_request(dice.choice(reads))

    def _connect(self, script: Script | None = None) -> None:
        name = CLIENTS[len(self._clients)]
        self._clients.append(name)
        self._present.append(name)
        if self._waiting is not None:
            self._held.append(name)
        if script is None:
            script = self._handlers.script(has_connection=True) if self._dice.chance(0.5) else []
        key = self._key()
        self._add(connect=name, to=key, do=script)
        self._note_arrival(key)

    def _use(self) -> None:
        key = self._key()
        # It waits for a save, which an instance may delay.
        if "save_delay" in self._handlers.options:
            self._add_request({"use_who": key})
        else:
            self._add_request({"use": key, "do": self._handlers.script(has_connection=False)})
        self._note_arrival(key)

    def _note_arrival(self, key: str) -> None:
        """Those who wait for one load run in any order. So no other may arrive until this one has its instance."""
        self._arrivals += 1
        if self._waiting is not None:
            self._loading = key
        else:
            self._outlast_back_off()

    def _outlast_back_off(self) -> None:
        causes = (Feature.ERRORS, Feature.OUTAGES, Feature.UNKNOWN_COMMITS, Feature.DOCUMENT, Feature.DELETIONS)
        # Each earlier arrival may have begun an instance that has failed.
        pause_ms = min(FIRST_BACK_OFF_MS * 2 ** (self._arrivals - 2), LONGEST_BACK_OFF_MS)
        if pause_ms > PACE_MS and any(self._dice.has(it) for it in causes):
            self._steps.append({"pass": int(pause_ms) // PACE_MS * PACE_MS})

    def _speakers(self) -> list[str]:
        """Messages that have queued up share their saves in any way."""
        return [it for it in self._present if not (it in self._held and self._handlers.shows_saves)]

    def _say(self) -> None:
        dice = self._dice
        step: Step = {"say": dice.choice(self._speakers()), "do": self._handlers.script(has_connection=True)}
        # In Rust, a waiting connection stops reading at a large message, and so does not see its client leave.
        if dice.chance(0.1, Feature.BAD_INPUT) and step["say"] not in self._held:
            step["pad"] = 10_000
        self._steps.append(step)

    def _leave(self) -> None:
        name = self._dice.choice(self._present)
        self._present.remove(name)
        # What is still written to a socket that has left is up to its framework.
        self._add(heard=name)
        self._add(leave=name)

    def _read_output(self, key: str, name: str) -> None:
        reader = f"reader {self._dice.fresh()}"
        self._readers.append(reader)
        self._steps.append({"output": key, "name": name, "as": reader})

    def _follow(self) -> None:
        dice = self._dice
        key = self._key()
        with self._episode():
            self._add_request({"follow": key, "of": "log:l", "after": dice.randint(0, 2), "take": 1})
            self._add_request(self._turn_step(key, may_chain=False))
            # The follower must get an entry, whatever the log has had so far.
            self._add(open=key, do=[["repeat", 3, ["append", "log:l", "#"]]])

    # Disturbances

    @contextmanager
    def _episode(self) -> Iterator[None]:
        """The steps of the block run in the background, and are awaited after it."""
        self._waiting = []
        yield
        if self._loading is not None:
            self._outlast_back_off()
        self._steps += [{"await": name} for name in self._waiting]
        self._waiting = None
        self._loading = None
        self._held = []
        self._outdated = set()

    def _meanwhile(self) -> None:
        for _ in range(self._dice.randint(1, 4)):
            self._dice.follow(self._plain_steps())

    def _flag(self) -> str:
        return f"flag {self._dice.fresh()}"

    def _first_arrival(self) -> None:
        if ["wait", LOADED] not in self._handlers.options["load"]:
            self._connect()
            return

        with self._episode():
            self._connect()
            self._meanwhile()
            self._add(set=LOADED)

    def _move(self) -> None:
        self._add(shard=self._dice.one_of("revoke", "lose"))
        self._add(shard="assign")

    def _move_during_work(self) -> None:
        """Only one thing is under way, since calls that a move has refused come back in any order."""
        dice = self._dice
        key = self._key()
        flag = self._flag()
        release: Step = {"set": flag}

        with self._episode():
            if self._present and dice.chance(0.7):
                script = self._handlers.script(has_connection=True)
                if dice.chance(0.5):
                    self._handlers.add_wait(script, flag)
                else:
                    self._add(database="slow")
                    release = {"database": "well"}
                self._add(say=dice.choice(self._present), do=script)
            else:
                script = self._turns.script(Place(key, may_wait=True, may_chain=False, has_caller=True))
                script.insert(dice.randint(0, len(script)), ["wait", flag])
                self._add_request(dice.one_of({"open": key}, {"call": key, "method": "run_async"}) | {"do": script})

            move = f"move {dice.fresh()}"
            how = dice.one_of("revoke", "lose")
            self._steps.append({"shard": how, "as": move})
            # Each testkit plays its own manager, and they name the next owner of a lost shard at different times.
            if how == "revoke" and dice.chance(0.5):
                self._add(open=key, do=[["note", dice.fresh()]])
            # The work ends within its share of the grace, or after it.
            if dice.chance(0.3):
                self._steps.append({"pass": 14 * PACE_MS})
            self._steps += [release, {"await": move}, {"shard": "assign"}]

    def _unknown_commit(self) -> None:
        self._add(lose_commits=[self._dice.chance(0.5)])
        if self._present and self._dice.chance(0.6):
            self._say()
        else:
            self._steps.append(self._turn_step(self._key(), may_chain=True))
        # If that has written nothing, this takes the fault. A delivery would be repeated after a random pause.
        self._add(open="y", do=[["note", 1]])

    def _slow_database(self) -> None:
        with self._episode():
            self._add(database="slow")
            # The commits of different keys end in any order, so the answer to a call would race with the room's events.
            self._handlers.may_call = False
            self._meanwhile()
            self._handlers.may_call = True
            self._add(database="well")

    def _absent_database(self) -> None:
        if self._present and self._dice.chance(0.6):
            self._add(database="away")
            self._say()
            # Refused commits are repeated after random pauses, so the outage must not end near the limit of `retry`.
            outage_ms = self._dice.one_of(0, 3) * PACE_MS
            self._steps.append({"pass": LONG_OUTAGE_MS if "retry" in self._handlers.options else outage_ms})
            self._add(database="well")
            # The last of those pauses may be longer than one step.
            self._steps.append({"pass": PACE_MS})
        else:
            self._outlast_save_delay()
            self._add(database="away")
            key = self._key()
            self._add(open=key, do=self._turns.script(Place(key, may_wait=True, has_caller=True)))
            self._add(database="well")

    def _outlast_save_delay(self) -> None:
        """A save that begins in an outage keeps its turn for all of `retry`. No step may wait as long as the default."""
        options = self._handlers.options
        if options.get("save_delay") == SHORT_SAVE_DELAY_MS and "retry" not in options:
            self._steps.append({"pass": (SHORT_SAVE_DELAY_MS // PACE_MS + 1) * PACE_MS})

    def _held_turn(self) -> None:
        dice = self._dice
        key = self._key()
        flag = self._flag()
        script = self._turns.script(Place(key, may_wait=True, may_chain=False, has_caller=True))
        script.insert(dice.randint(0, len(script)), ["wait", flag])
        with self._episode():
            self._add_request(dice.one_of({"open": key}, {"call": key, "method": "run_async"}) | {"do": script})
            self._meanwhile()
            self._add(set=flag)

    def _held_handler(self) -> None:
        dice = self._dice
        flag = self._flag()
        script = self._handlers.script(has_connection=True)
        self._handlers.add_wait(script, flag)
        with self._episode():
            if len(self._clients) < len(CLIENTS) and dice.chance(0.5):
                self._connect(script)
                # After its instance's end, Rust drops this `connect`. The others let it return, and run `disconnect`.
                self._compares_marks = False
                self._outlast_back_off()
                self._loading = None
            else:
                self._held.append(dice.choice(self._present))
                self._add(say=self._held[0], do=script)

            for _ in range(dice.randint(1, 4)):
                arrivals = self._arrivals
                dice.follow(self._plain_steps())
                # If the instance has ended, the next waits for this handler for a time that depends on the language.
                if self._arrivals > arrivals:
                    self._steps.append({"pass": WIND_DOWN_MS})
            self._add(set=flag)

    def _held_task(self) -> None:
        dice = self._dice
        key = self._key()
        flag = self._flag()
        task = "stream" if dice.has(Feature.OUTPUTS) else dice.one_of("work", "once")
        script: Script = [["emit", "$attempt"]] if task == "stream" else []
        # A deletion right after the task's end would race with its reader.
        then = [it for it in self._turns.script(Place(key, depth=MAX_DEPTH)) if it not in DELETIONS]
        script += [["wait", flag], ["return", then]]

        # No other script has this name, so no other task takes the place of this one.
        name = "held" if task == "stream" else dice.choice(NAMES)
        self._add(open=key, do=[["start", task, script, {"name": name}]])
        for _ in range(dice.randint(1, 3)):
            dice.follow(
                [
                    Option(3, lambda: self._steps.append(self._turn_step(key, may_chain=False))),
                    Option(1, lambda: self._add(interrupt=key)),
                    Option(0.5, lambda: self._add(call=key, do=[["cancel", name]])),
                    Option(2, lambda: self._read_output(key, name), [Feature.OUTPUTS]),
                    Option(1, self._move, [Feature.MOVES]),
                ]
            )
        self._add(set=flag)

    def _failing_message(self) -> None:
        dice = self._dice
        sender = self._key()
        receiver = "z" if dice.has(Feature.LIVE) else self._key()
        flag = self._flag()
        self._add(open=sender, do=[["send", receiver, [["fail", flag], ["note", "$now"]]]])
        self._add(advance=0)
        with self._episode():
            self._meanwhile()
        self._add(set=flag)
        self._add(advance=SECOND_MS)

    def _ending(self) -> None:
        """Lets all work run, moves the shard so that no cache answers, and reads all that is stored."""
        dice = self._dice
        self._add(set=MENDED)
        self._add(advance=DRAIN_MS)
        self._steps += [{"await": name} for name in self._readers]
        self._add(shard="revoke")
        self._add(shard="assign")

        self._steps += [{"heard": name} for name in self._present]
        if self._compares_marks:
            self._add(marks=0, sorted=True)
        self._add(keys={})
        self._add(kept=None)
        if dice.has(Feature.TABLES):
            self._steps += [{"sql": it} for it in QUERIES]
        for key in self._keys:
            self._add(read=key)
            self._steps += [{"page": key, "of": of} for of in self._turns.collections]
            if dice.has(Feature.OUTPUTS):
                self._steps += [{"output": key, "name": name} for name in NAMES]
            if dice.has(Feature.DOCUMENT):
                self._add(updates=key)
                self._add(page=key, of=UPDATES)
        if dice.has(Feature.LIVE, Feature.MESSAGES):
            self._add(read="z")
        if dice.has(Feature.LIVE, Feature.TIMERS):
            self._add(read=SPARE_KEY)

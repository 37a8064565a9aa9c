"""What is done to the boards. Each act returns whether it had the effect that its docstring names.

The seed deals all acts to new boards, a few to each, so that an act meets what the earlier ones have left. An act can
miss on a busy machine, for example if a lease lapses during it. It is then tried again.
"""

import contextlib
import itertools
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from chaos.live.boards import Board, Client
from chaos.live.trial import TRIES, Trial
from testbed.checks import Failed
from testbed.rows import Judge
from testbed.waiting import wait_for
from testbed.workloads.live_boards import Visit, violations

KINDS = ("board", "event_board")
SAVED_PARTS = ("state", "edits")
LOADED_PARTS = ("notes", "tags")
ERRORS = ("ordinary", "not_found", "unusual", "awkward")
FAILED, REJECTED, UNSAVABLE = 1011, 4403, 4422
# A key backs off for longer after each failure, so a board gets few acts.
ACTS_PER_BOARD = 3
BOARDS_AT_ONCE = 6
# An edit of a burst fills its room in a save, with an entry, a send and these events. No one save could take them all.
BURST_EDITS, BURST_EVENTS = 200, 6
TOO_MANY_EVENTS = 1001

Act = partial[bool]


def change_in_another_turn(board: Board, part: str, flags: list[str]) -> bool:
    """another turn closes no socket, if the model does not read its part or is told of the change"""
    if saved_first := board.draw.choice((None, *SAVED_PARTS)):
        board.edit(board.new(saved_first))

    racing = [board.new("edits") for _ in range(board.draw.randrange(3))]
    board.editor.send(*racing)
    board.add_in_a_turn(board.new(part, *flags))
    board.join("newcomer").leave()
    board.await_edits(*racing)

    is_told = part in LOADED_PARTS and "published" in flags and board.kind == "event_board"
    may_end = part != "audit" and not is_told
    return may_end or board.is_undisturbed()


def connect_during_edits(board: Board, user: str) -> Client:
    """The guest's `connect` goes on only after edits and an event."""
    last_edit = board.new("edits")
    guest = board.connect(user, until=last_edit)

    wait_for(f"the `connect` of {user}", lambda: guest.socket.close_code or user in board.present())
    board.edit(board.new("edits"))
    board.add_in_a_turn(board.new("audit", "published"))
    board.edit(last_edit)
    return guest


def admit_slowly(board: Board) -> bool:
    """a slow `connect` admits its client"""
    return connect_during_edits(board, board.new("guest")).ping()


def refuse(board: Board, flag: str, code: int, *, is_slow: bool) -> bool:
    """a `connect` that refuses or fails closes only its own socket, with its code"""
    user = board.new("guest", flag)
    guest = connect_during_edits(board, user) if is_slow else board.connect(user)
    guest.visit.is_refused = True
    guest.visit.deserved_code = code

    is_closed = guest.await_close() == code
    has_its_answer = flag != "dismissed" or {"refused": True} in guest.visit.messages
    return is_closed and has_its_answer and board.is_undisturbed()


def burst(board: Board) -> bool:
    """a burst of small edits with events and sends is stored, and closes no socket"""
    # The edits pile up while the reader's call has the object's turn.
    board.reader.send("stall")
    board.edit(board.new("edits"))
    board.edit(*(board.new("edits", f"events-{BURST_EVENTS}") for _ in range(BURST_EDITS)))
    return board.is_undisturbed()


def fail_a_save(board: Board, flag: str) -> bool:
    """an unsavable edit closes all sockets, and its author's with 4422"""
    board.editor.visit.deserved_code = UNSAVABLE
    board.editor.send(board.new(board.draw.choice(SAVED_PARTS), flag))
    board.reader.await_close()
    return board.editor.await_close() == UNSAVABLE


def fail_a_load(board: Board, error: str, code: int) -> bool:
    """a `load` that refuses or fails closes the socket that waits for it, with its code"""
    board.add_in_a_turn(board.new("notes", f"load-{error}"))
    guest = board.connect(board.new("guest"))
    guest.visit.deserved_code = code
    guest.ping()

    board.add_in_a_turn(board.new("notes"))
    return guest.visit.code == code


def fail_a_message(board: Board, error: str) -> bool:
    """a `message` that fails closes only its own socket, with 1011"""
    guest = board.join("guest")
    guest.visit.deserved_code = FAILED
    guest.send(board.new("edits", f"message-{error}"))
    return guest.await_close() == FAILED and board.is_undisturbed()


def fail_a_disconnect(board: Board, error: str) -> bool:
    """a `disconnect` that fails closes no socket"""
    guest = board.join("guest", f"disconnect-{error}")
    guest.leave()
    wait_for(f"{guest.user} to be gone", lambda: guest.user not in board.present())
    return board.is_undisturbed()


def fail_an_event(board: Board, error: str) -> bool:
    """an `event` that fails closes all sockets with 1011"""
    for member in board.members:
        member.visit.deserved_code = FAILED
    board.add_in_a_turn(board.new(board.draw.choice(LOADED_PARTS), "published", f"event-{error}"))
    return [it.await_close() for it in board.members] == [FAILED, FAILED]


def all_acts(kind: str) -> Iterator[Act]:
    for part, flags in itertools.product((*SAVED_PARTS, *LOADED_PARTS, "audit"), ([], ["published"])):
        yield partial(change_in_another_turn, part=part, flags=flags)

    yield partial(admit_slowly)
    refusals = {"dismissed": REJECTED, "connect-rejected": REJECTED} | {f"connect-{it}": FAILED for it in ERRORS}
    for (flag, code), is_slow in itertools.product(refusals.items(), (False, True)):
        yield partial(refuse, flag=flag, code=code, is_slow=is_slow)

    for error, code in {"rejected": REJECTED, "ordinary": FAILED, "unusual": FAILED, "awkward": FAILED}.items():
        yield partial(fail_a_load, error=error, code=code)

    yield partial(burst)
    yield partial(fail_a_save, flag=f"events-{TOO_MANY_EVENTS}")
    for error in ERRORS:
        yield partial(fail_a_save, flag=f"save-{error}")
        yield partial(fail_a_message, error=error)
        yield partial(fail_a_disconnect, error=error)
        if kind == "event_board":
            yield partial(fail_an_event, error=error)


class Hand(NamedTuple):
    """The acts of one board."""

    kind: str
    key: str
    acts: list[Act]
    draw: random.Random


def deal(draw: random.Random) -> Iterator[Hand]:
    for kind in KINDS:
        acts = list(all_acts(kind))
        draw.shuffle(acts)
        for start in range(0, len(acts), ACTS_PER_BOARD):
            yield Hand(kind, f"{kind}-{start}", acts[start : start + ACTS_PER_BOARD], random.Random(draw.random()))


def perform(board: Board, act: Act) -> bool:
    for _ in range(TRIES):
        had_effect = act(board)
        board.settle()
        if had_effect:
            return True
    return False


def play(trial: Trial, judge: Judge) -> None:
    hands = list(deal(trial.draw))
    visits: list[Visit] = []
    stuck: list[str] = []
    missed: dict[str, list[str]] = {str(act.func.__doc__): [] for hand in hands for act in hand.acts}

    def play_hand(hand: Hand) -> None:
        with contextlib.closing(Board(trial, hand.kind, hand.key, hand.draw)) as board:
            try:
                board.settle()
                for act in hand.acts:
                    if not perform(board, act):
                        missed[str(act.func.__doc__)].append(f"{hand.key}: {act.keywords}")
            except Failed as failure:
                stuck.append(f"{hand.key}: {failure}")
        visits.extend(client.visit for client in board.clients)

    with ThreadPoolExecutor(BOARDS_AT_ONCE) as threads:
        list(threads.map(play_hand, hands))

    judge.say(f"{sum(len(it.acts) for it in hands)} acts on {len(hands)} boards, with {len(visits)} sockets")
    judge.expect_none("boards that did not get to their last act", stuck)
    for effect, misses in sorted(missed.items()):
        judge.expect_none(f"misses: {effect}", misses)
    for what, found in violations(visits).items():
        judge.expect_none(what, found)

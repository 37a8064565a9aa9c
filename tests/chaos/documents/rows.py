"""The rows of `make demo NAME=live`. The first line of each docstring is the row's title.

A Yjs client sends again whatever the server lacks, and so hides a loss. Therefore only a fresh client judges what is
stored, when all others have left and the owner was killed.
"""

import time

from chaos.documents.cluster import Auction, Documents
from testbed import calls
from testbed.clusters.units import POLL_S
from testbed.rows import Finding, Judge
from testbed.waiting import wait_for
from testbed.workloads.editors import Client, Clients

PASTE = 3_000_000
LARGE = 20_000_000
# The examples take messages of 32 MiB. The live object refuses the first, and the second is not read to its end.
TOO_LARGE, FAR_TOO_LARGE = 34_000_000, 400_000_000
# What messages of any size may add to the application's memory. Garbage waits for its collector.
REFUSALS_MIB = 256
# `y-websocket` pauses for at most 2.5 s before it connects again.
LONGEST_PAUSE_MS = 2500
MARKUP = "<img src=x onerror=a()>"
OFFLINE = "Offline. Connecting again…"
# Messages with an update that Yjs cannot apply.
CUT_SHORT = [0, 2, 3, 1, 1, 7]
# Client 7 inserts "a" behind its own 100th character.
BUILT_ON_ITSELF = [0, 2, 10, 1, 1, 7, 0, 132, 7, 99, 1, 97, 0]


class Typists:
    """Two editors type in a document on each unit."""

    def __init__(self, judge: Judge, site: Documents, clients: Clients) -> None:
        self.judge = judge
        self.site = site
        self.clients = clients
        self.keys = site.create_on_each_unit()
        self.pairs = [
            [clients.editor(f"{name}{number}", key) for name in ("ann", "bob")] for number, key in enumerate(self.keys)
        ]
        self.editors = [editor for pair in self.pairs for editor in pair]

        for editor in self.editors:
            editor.do("startTyping")
        self.await_next_words()

    def await_next_words(self) -> None:
        """Waits until each editor has a word that its partner has yet to type, and so all the earlier ones."""
        for ann, bob in self.pairs:
            for writer, reader in ((ann, bob), (bob, ann)):
                word = f"{writer.name}:{writer.status('typed') + 1}"
                wait_for(f"{reader.name} to get {word}", lambda it=reader, word=word: word in it.do("words"), POLL_S)

    def expect_no_loss(self) -> None:
        """The owners die in mid-typing, and no editor returns. Each word that has reached a partner must be stored."""
        self.await_next_words()
        for editor in self.editors:
            editor.do("neverReturn")
        self.site.kill_owners(*self.keys)
        for editor in self.editors:
            editor.do("leave")

        seen, lost, doubled = 0, [], 0
        for key, pair in zip(self.keys, self.pairs, strict=True):
            stored = self.clients.editor(f"judge of {key}", key).do("words")
            received = {word for it in pair for word in it.do("words") if not word.startswith(f"{it.name}:")}
            seen += len(received)
            lost += sorted(received - set(stored))
            doubled += len(stored) - len(set(stored))
        self.judge.expect_none(f"lost edits, of {seen} that a partner has seen", lost)
        self.judge.expect("no edit is stored twice", doubled == 0)


def expect_stored(judge: Judge, site: Documents, clients: Clients, key: str, *editors: Client) -> Client:
    """The editors leave and the owner is killed. Returns a fresh client, which must have the first editor's text."""
    for editor in editors:
        editor.do("leave")
    site.kill_owners(key)

    fresh = clients.editor(f"successor of {editors[0].name}", key)
    is_same = fresh.status("digest") == editors[0].status("digest")
    judge.expect(f"after a kill, a fresh client has all {editors[0].status('length'):,} characters", is_same)
    return fresh


def rollout_and_kill(judge: Judge, site: Documents, clients: Clients) -> None:
    """Stock clients lose no edit while all units are replaced, and one is killed."""
    typists = Typists(judge, site, clients)
    for unit in site.running():
        judge.expect(f"{unit.name} exits with 0", site.replace(unit) == 0)
        typists.await_next_words()
    have_moved = all(1012 in it.status("closes") for it in typists.editors)
    judge.expect("case 108: each editor got 1012, and returned", have_moved)

    site.kill_owners(typists.keys[0])
    typists.expect_no_loss()


def short(judge: Judge, site: Documents, clients: Clients) -> None:
    """Stock clients lose no edit while one unit is replaced, and the owners are killed."""
    typists = Typists(judge, site, clients)
    judge.expect("the replaced unit exits with 0", site.replace(site.running()[0]) == 0)
    typists.expect_no_loss()


def snapshots(judge: Judge, site: Documents, clients: Clients) -> None:
    """The rows of a document follow its size and not its history, also when another owner goes on with it."""
    key = site.create()
    writer = clients.editor("ann", key)

    def rewrite(times: int) -> Client:
        """An edit that has reached the reader is stored, so the next one gets a save of its own."""
        reader = clients.editor(f"reader of {writer.name}", key)
        for number in range(times):
            writer.do("append", "é", 5000)
            writer.do("erase", 5000)
            writer.do("append", f"{number} ")
            reader.await_text_of(writer)
        return reader

    for owner in ("first", "next"):
        reader = rewrite(100)
        stored = site.stored_bytes(key)
        judge.expect(f"the {owner} owner gets 1 MB of edits, and keeps {stored:,} bytes", stored < 100_000)
        writer = expect_stored(judge, site, clients, key, writer, reader)


class Neighbours:
    """Two editors of another document in the same process. One types 20 words a second, and the other waits for them."""

    def __init__(self, judge: Judge, clients: Clients, key: str, when: str) -> None:
        self.judge = judge
        self.when = when
        self.typist = clients.editor(f"typist {when}", key)
        self.reader = clients.editor(f"reader {when}", key)
        self.typist.do("startTyping")
        self.reader.do("watchPauses")

    def expect_no_long_wait(self) -> None:
        self.judge.expect_within(f"another room's longest wait {self.when}", self.reader.do("longestPause") / 1000, 1)
        self.typist.do("leave")
        self.reader.do("leave")


def large_document(judge: Judge, site: Documents, clients: Clients) -> None:
    """A stock client brings a document of 20 MB, and other rooms go on while it is stored, loaded and replaced."""
    key = site.create()
    other_key = site.create_beside(key)
    # The process of `clients` is busy with the large document.
    other_clients = Clients(site, site.front, "other-clients")

    ann = clients.editor("ann", key)
    bob = clients.editor("bob", key)
    ann.do("disconnect")
    # One string takes Yjs little time, so the waits are Leasehold's. Random text cannot be compressed.
    ann.do("appendRandom", LARGE)

    neighbours = Neighbours(judge, other_clients, other_key, "during the save")
    began = time.monotonic()
    ann.do("connect")
    bob.await_length(LARGE)
    judge.say(f"the partner has it after {time.monotonic() - began:.1f} s; peak memory {site.peak_mib(key)} MiB")
    neighbours.expect_no_long_wait()
    judge.expect_none("closed sockets of the partner", bob.status("closes"))

    ann.do("leave")
    bob.do("leave")
    site.kill_owners(key)
    site.await_balance(3)

    neighbours = Neighbours(judge, other_clients, other_key, "during the load")
    began = time.monotonic()
    eve = clients.editor("eve", key)
    judge.say(f"it opens in {time.monotonic() - began:.1f} s; peak memory {site.peak_mib(key)} MiB")
    neighbours.expect_no_long_wait()
    judge.expect("after a kill, a fresh client has all of it", eve.status("digest") == ann.status("digest"))

    neighbours = Neighbours(judge, other_clients, other_key, "during a snapshot")
    zoe = clients.editor("zoe", key)
    eve.do("erase", LARGE // 2)
    zoe.await_length(LARGE // 2)
    eve.do("leave")
    zoe.do("leave")
    wait_for("a snapshot to replace the updates", lambda: site.stored_bytes(key) < LARGE, 10 * POLL_S)
    neighbours.expect_no_long_wait()
    expect_stored(judge, site, clients, key, eve)


def pastes(judge: Judge, site: Documents, clients: Clients) -> None:
    """After two pastes of 3 MB, the document still opens and saves."""
    key = site.create()
    ann = clients.editor("ann", key)
    bob = clients.editor("bob", key)

    ann.do("append", "b", PASTE)
    ann.do("append", "c", PASTE)
    bob.await_text_of(ann)
    judge.expect_none("closed sockets", ann.status("closes") + bob.status("closes"))

    eve = expect_stored(judge, site, clients, key, ann, bob)
    zoe = clients.editor("zoe", key)
    eve.do("append", "the end")
    zoe.await_text_of(eve)
    expect_stored(judge, site, clients, key, eve, zoe)


def refusals(judge: Judge, site: Documents, clients: Clients) -> None:
    """A change that is too large, or that Yjs cannot apply, closes only its sender."""
    key = site.create()
    ann = clients.editor("ann", key)
    bob = clients.editor("bob", key)
    peak_before = site.peak_mib(key)

    sender = clients.editor("paster", key)
    sender.do("append", "x", TOO_LARGE)
    judge.expect(f"a paste of {TOO_LARGE:,} bytes gets 1009", sender.await_close() == 1009)
    sender.do("leave")
    lines = site.units[site.owner_of(key)].output().splitlines()
    judge.expect("the log names its key", any(key in line and "1009" in line for line in lines))

    for number, length in enumerate([TOO_LARGE] * 10 + [FAR_TOO_LARGE]):
        sender = clients.editor(f"sender {number}", key)
        sender.do("sendZeros", length)
        code = sender.await_close()
        sender.do("leave")
    judge.expect(f"a message of {FAR_TOO_LARGE:,} bytes gets 1009", code == 1009)
    added = site.peak_mib(key) - peak_before
    judge.note(Finding("memory for 12 such messages", f"{added} MiB", f"at most {REFUSALS_MIB}", added <= REFUSALS_MIB))

    sender = clients.editor("cut short", key)
    sender.do("sendBytes", CUT_SHORT)
    judge.expect("an update that is cut short gets 4403", sender.await_close() == 4403)

    sender = clients.editor("built on itself", key)
    sender.do("sendBytes", BUILT_ON_ITSELF)
    judge.expect("an update that is built on itself gets 4403", sender.await_close() == 4403)

    ann.do("skipAnEdit")
    bob.await_text_of(ann)
    judge.expect("an edit that overtakes another arrives, and nothing refused", bob.do("words") == ["skipped", "sent"])
    judge.expect_none("closed sockets of the others", ann.status("closes") + bob.status("closes"))
    expect_stored(judge, site, clients, key, ann, bob)


def deletion(judge: Judge, site: Documents, clients: Clients) -> None:
    """Case 110: a client that returns with its copy does not revive a deleted document."""
    key = site.create()
    ann = clients.editor("ann", key)
    bob = clients.editor("bob", key)
    ann.do("append", "secret")
    bob.await_text_of(ann)
    bob.do("disconnect")
    bob.do("append", " plans")

    judge.expect("the route deletes it", calls.call(site.front, f"DELETE /documents/{key}").status == 204)
    judge.expect("the connected client gets 4410", ann.await_close() == 4410)

    bob.do("connect")
    wait_for("the returning client to give up", lambda: not bob.status("returns"), POLL_S)
    judge.expect("the returning client gets 4404", bob.status("closes")[-1] == 4404)
    judge.expect("nothing of it is stored", site.count("objects", key) + site.count("entries", key) == 0)


def expect_no_return(judge: Judge, tab: Client, why: str) -> None:
    tab.await_shown("#here", f"Closed: {why}")
    sockets = tab.status("sockets")
    tab.do("pass", LONGEST_PAUSE_MS + 500)
    judge.expect(f"the page says {why[:24]!r}, and stays away", tab.status("sockets") == sockets)


def tabs(judge: Judge, site: Documents, clients: Clients) -> None:
    """Two tabs in Chromium see each other, go on after a kill, and stay away after a refusal."""
    start = clients.tab("start", "/")
    start.do("click", "New document")
    start.await_shown("#here", "Here: guest")
    path = start.status("path")
    key = path.removeprefix("/documents/")
    start.do("leave")

    ann = clients.tab("ann", f"{path}?user=ann")
    bob = clients.tab("bob", f"{path}?user={MARKUP}")
    for tab in (ann, bob):
        tab.await_shown("#here", f"Here: {MARKUP}, ann")
    ann.do("fill", "textarea", "🙂 one")
    bob.await_shown("textarea", "🙂 one")
    bob.do("fill", "textarea", "🙃 and one")
    ann.await_shown("textarea", "🙃 and one")
    judge.say("each tab shows the other's name and edits")

    site.kill(site.owner_of(key))
    for tab in (ann, bob):
        wait_for(f"{tab.name} to be offline", lambda it=tab: OFFLINE in it.do("statuses"))
    ann.do("type", " two")
    bob.await_shown("textarea", "🙃 and one two")
    for tab in (ann, bob):
        tab.await_shown("#here", f"Here: {MARKUP}, ann")
    judge.say("after a kill they are offline, return, and lose nothing")

    sockets = ann.status("sockets")
    paster = clients.tab("paster", path)
    paster.await_shown("textarea", "🙃 and one two")
    paster.do("paste", TOO_LARGE)
    expect_no_return(judge, paster, "your change is too large, and was not saved. Reload to go on without it")
    paster.do("leave")
    ann.do("type", " three")
    bob.await_shown("textarea", "🙃 and one two three")
    judge.expect("another tab keeps its socket meanwhile", ann.status("sockets") == sockets)

    ann.do("click", "Delete")
    expect_no_return(judge, bob, "the object was deleted")


def auction(judge: Judge, site: Auction, clients: Clients) -> None:
    """Two tabs bid in the Rust auction under `dev`. Its owner is killed, and the lot is still sold."""
    ann = clients.tab("ann", "/lots/vase?user=ann")
    bob = clients.tab("bob", f"/lots/vase?user={MARKUP}")

    def await_both(selector: str, text: str) -> None:
        for tab in (ann, bob):
            tab.await_shown(selector, text)

    def bid(tab: Client, price: int) -> None:
        tab.do("fill", "input", str(price))
        tab.do("click", "Bid")

    await_both("#here", f"Here: {MARKUP}, ann")
    await_both("#lot", "No bid yet")
    bid(ann, 10)
    await_both("#lot", "ann bids 10")
    bid(bob, 20)
    await_both("#lot", f"{MARKUP} bids 20")
    judge.say("both tabs show who is there and each bid, with markup as text")

    site.kill_owner("vase")
    await_both("#lot", f"Sold to {MARKUP} for 20")
    await_both("#here", f"Here: {MARKUP}, ann")
    judge.say("after the kill, both show the sale for the last bid")
    judge.expect("both have said that they were offline", all(OFFLINE in it.do("statuses") for it in (ann, bob)))
    judge.expect("a sold lot takes no bid", not ann.do("isEnabled", "Bid"))

    bob.do("leave")
    ann.await_shown("#here", "Here: ann")

    eve = clients.tab("eve", "/lots/clock?user=eve")
    eve.await_shown("#lot", "No bid yet")
    bid(eve, 10)
    bid(eve, 5)
    eve.await_shown("#refusal", "Your bid of 5 was too low or too late.")
    judge.expect("a lower bid is refused", eve.do("read", "#lot") == "eve bids 10")


WITHOUT_BROWSER = (rollout_and_kill, snapshots, large_document, pastes, refusals, deletion)
ALL = (*WITHOUT_BROWSER, tabs, auction)

"""Every write of the cluster's state, as the store itself recorded it."""

import base64
import json
import urllib.request

from testbed.stores.etcd import Etcd
from testbed.stores.postgres_pair import PRIMARY, PostgresPair

HEAD = b"/leasehold/leasehold/head"
# The lock on the cluster's row orders its writes, so their numbers are in the order of their commits.
RECORD_WRITES = """
CREATE TABLE public.writes (number bigserial, owner bytea, owner_address text, writer text, revision bigint, tag bytea);
CREATE FUNCTION public.record_write() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO public.writes (owner, owner_address, writer, revision, tag)
    VALUES (NEW.owner, NEW.owner_address, host(inet_client_addr()), NEW.revision, NEW.tag);
    RETURN NULL;
END $$;
CREATE TRIGGER record_write AFTER UPDATE OF revision, tag ON leasehold.head
FOR EACH ROW EXECUTE FUNCTION public.record_write();
"""


class History:
    """Each write must come from the leader of its time, and neither leaderships nor revisions may go back."""

    def __init__(self, store):
        self.store = store
        self.renew()

    def renew(self):
        """Starts over, for a store that has lost its history."""
        self.next, self.before, self.tag, self.writes = 1, (0, 0), None, 0

    def note(self, leadership, revision, tag):
        """Takes the next write, and says what is wrong with it."""
        now, broken = (leadership, revision), []
        if leadership < self.before[0] or revision < self.before[1]:
            broken.append(f"store: a write of (leadership, revision) {now} after {self.before}")
        if revision == self.before[1] and tag != self.tag:
            broken.append(f"store: leaderships {self.before[0]} and {leadership} both wrote revision {revision}")
        self.before, self.tag, self.writes = now, tag, self.writes + 1
        return broken


class EtcdHistory(History):
    """Reads the earlier revisions of the state's key."""

    source = "etcd's own history of the state"

    def post(self, path, body, member):
        request = urllib.request.Request(self.store.client(member) + path, json.dumps(body).encode())
        return urllib.request.urlopen(request, timeout=10)

    def check(self):
        """Reads on, and says what is wrong."""
        member = self.store.leader()
        key = base64.b64encode(HEAD).decode()
        with self.post("/v3/kv/range", {"key": key}, member) as answer:
            until = int(json.load(answer)["kvs"][0]["mod_revision"])
        broken = []
        if until < self.next:
            return broken
        request = {"create_request": {"key": key, "start_revision": str(self.next)}}
        with self.post("/v3/watch", request, member) as events:
            while self.next <= until:
                for event in json.loads(events.readline())["result"].get("events", ()):
                    value = json.loads(base64.b64decode(event["kv"]["value"]))
                    broken += self.note(value["leadership"], value["revision"], value.get("tag"))
                    self.next = int(event["kv"]["mod_revision"]) + 1
        return broken


class PostgresHistory(History):
    """Reads what a trigger records, from the first check on. Each owner token is a leadership."""

    source = "a trigger on the cluster's row, which also notes the writer's host"

    def __init__(self, store):
        super().__init__(store)
        self.recording, self.leaderships = False, {}

    def check(self):
        """Reads on, and says what is wrong."""
        if not self.recording:
            self.store.sql(PRIMARY, RECORD_WRITES)
            self.recording = True
        broken = []
        rows = self.store.sql(PRIMARY, f"SELECT * FROM public.writes WHERE number >= {self.next} ORDER BY number")
        for row in rows.splitlines():
            number, owner, owner_address, writer, revision, tag = row.split("|")
            if writer != owner_address.rpartition(":")[0]:
                broken.append(f"store: {writer} wrote revision {revision} while {owner_address} led")
            leadership = self.leaderships.setdefault(owner, len(self.leaderships) + 1)
            broken += self.note(leadership, int(revision), tag)
            self.next = int(number) + 1
        return broken


HISTORIES = {Etcd: EtcdHistory, PostgresPair: PostgresHistory}

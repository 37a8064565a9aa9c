/**
 * Accounts that send each other money by messages. The Python and Rust banks can join the same cluster.
 *
 * Usage: `shard-manager dev -- node bank.js`. Then ask any executor: `POST /accounts/alice/transfers` with
 * `{"to":"bob","amount":5}` and an `Idempotency-Key`, `GET /accounts/bob`, or `GET /accounts/bob/ledger` for server-sent
 * events. It checks nobody's identity.
 * Without `up` or `dev`: `bank MANAGERS ADDRESS STORE`.
 */

import { Readable } from "node:stream";
import Fastify from "fastify";
import { join, Kind, Rejected, ShardMiddleware, type Turn } from "leasehold";
import { z } from "zod";

interface Account {
  balance: number;
  /** The number of the ledger's last entry. */
  last: number;
}

interface Entry {
  other: string;
  /** Negative for money that left. */
  amount: number;
  /** The number of the entry in the sender's ledger. */
  transfer: number;
}

const Name = z.string().regex(/^[\w-]{1,64}$/);
const Amount = z.uint32().positive();
const Refusal = z.object({ InsufficientFunds: z.object({ balance: z.int() }) });

const accounts = new Kind<Account, { ledger: Entry }>("account", { initial: () => ({ balance: 1000, last: 0 }) });

function book(account: Turn<Account, { ledger: Entry }>, entry: Entry): void {
  account.state.balance += entry.amount;
  account.state.last = account.log("ledger").append(entry);
}

/** The withdrawal and the message are stored together, or not at all. */
const transfer = accounts.method("transfer", { args: [Name, Amount], refusal: Refusal }, (account, to, amount) => {
  const { balance } = account.state;
  if (balance < amount) {
    const data = { InsufficientFunds: { balance } };
    throw new Rejected("the balance is too low", { code: "INSUFFICIENT_FUNDS", data });
  }

  const number = account.state.last + 1;
  book(account, { other: to, amount: -amount, transfer: number });
  account.send(deposit, to, account.key, amount, number);
  return number;
});

const deposit = accounts.method("deposit", (account, sender: string, amount: number, number: number) =>
  book(account, { other: sender, amount, transfer: number }),
);

const args = process.argv.slice(2);
if (args.length !== 0 && args.length !== 3) {
  console.error("usage: bank [MANAGERS ADDRESS STORE]");
  process.exit(1);
}
const [managers = null, address, store] = args;
const shards = await join(managers, { address, store, service: "bank", kinds: [accounts] });
const app = Fastify();
new ShardMiddleware(shards).attach(app.server);

interface Route {
  Params: { key: string };
  Headers: { "idempotency-key"?: string; "last-event-id"?: string };
  Body: { to: string; amount: number };
}

app.get<Route>("/accounts/:key", ({ params }) => accounts.at(params.key).read());

app.post<Route>("/accounts/:key/transfers", { schema: { body: { type: "object" } } }, async (request) => {
  const once = transfer.with({ idempotencyKey: request.headers["idempotency-key"] });
  return { number: await once.call(request.params.key, request.body.to, request.body.amount) };
});

app.get<Route>("/accounts/:key/ledger", ({ params, headers }, reply) => {
  const closed = new AbortController();
  reply.raw.on("close", () => closed.abort());
  async function* events() {
    const ledger = accounts.at(params.key).log("ledger");
    for await (const { cursor, value } of ledger.follow({ after: headers["last-event-id"], signal: closed.signal })) {
      yield `id: ${cursor}\ndata: ${JSON.stringify(value)}\n\n`;
    }
  }
  // Without the header, nginx holds events back.
  return reply.type("text/event-stream").header("x-accel-buffering", "no").send(Readable.from(events()));
});

// Listen at the given address, or else where `up` or `dev` says.
const [, host = process.env.HOST, port = process.env.PORT] = address?.match(/^\[?(.*?)\]?:(\d+)$/) ?? [];
await app.listen({ host, port: Number(port) });
await shards.runUntilSignal(app.server);

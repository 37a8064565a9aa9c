/**
 * Moves money between accounts that may live in different processes. A transfer commits the withdrawal with a message in
 * the account's outbox, and an alarm delivers that message, also after a crash.
 *
 * Usage: `bank MANAGERS ADDRESS STORE GATEWAY`, with a gateway whose key is `path:/accounts/{key}`. Then
 * `POST /accounts/a/transfers` with `{"to":"b","amount":5}` and an `Idempotency-Key`, and `GET /accounts/b`.
 */

import { createServer } from "node:http";
import Fastify from "fastify";
import { join, ShardMiddleware } from "leasehold";

interface Account {
  balance: number;
  /** The number of the last message that was put into the outbox. */
  sent: number;
  outbox: { number: number; to: string; amount: number }[];
  /** The number of the last message from each sender. */
  received: Record<string, number>;
}

const DELIVER_WITHIN_MS = 10_000;
const NAME = { type: "string", pattern: "^[\\w-]{1,64}$" };
const POSITIVE = { type: "integer", minimum: 1, maximum: Number.MAX_SAFE_INTEGER };

const [managers, address, store, gateway, ...rest] = process.argv.slice(2);
if (!managers || !address || !store || !gateway || rest.length > 0) {
  console.error("usage: bank MANAGERS ADDRESS STORE GATEWAY");
  process.exit(1);
}
const shards = await join(managers, { address, store, service: "bank" });
const accounts = shards.objects<Account>("account", {
  initial: () => ({ balance: 1000, sent: 0, outbox: [], received: {} }),
  onAlarm: deliver,
});

/** If it throws, the alarm stays, and it is called again. */
async function deliver(from: string, signal: AbortSignal): Promise<void> {
  let delivered = 0;
  try {
    for (const { number, to, amount } of (await accounts.read(from)).outbox) {
      signal.throwIfAborted();
      const response = await fetch(`http://${gateway}/accounts/${to}/deposits`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ from, number, amount }),
        signal: AbortSignal.timeout(DELIVER_WITHIN_MS),
      });
      const text = await response.text();
      if (!response.ok) throw new Error(`the deposit for ${to} got ${response.status}: ${text}`);
      delivered = number;
    }
  } finally {
    await accounts.open(from, ({ state }) => {
      state.outbox = state.outbox.filter(({ number }) => number > delivered);
    });
  }
}

const middleware = new ShardMiddleware(shards);
const app = Fastify({
  serverFactory: (handler) => middleware.attach(createServer(handler)),
  ajv: { customOptions: { coerceTypes: false } },
});
const fields = (properties: object) => ({ type: "object", properties, required: Object.keys(properties) });
const params = fields({ key: NAME });
type Route<Body = unknown> = { Params: { key: string }; Headers: { "idempotency-key"?: string }; Body: Body };

app.get<Route>("/accounts/:key", { schema: { params } }, (request) => accounts.read(request.params.key));

app.post<Route<{ to: string; amount: number }>>(
  "/accounts/:key/transfers",
  { schema: { params, body: fields({ to: NAME, amount: POSITIVE }) } },
  ({ params: { key }, headers, body: { to, amount } }) =>
    accounts.open(
      key,
      (account) => {
        const { state } = account;
        if (state.balance < amount) return { accepted: false };
        state.balance -= amount;
        state.outbox.push({ number: ++state.sent, to, amount });
        account.alarm = accounts.now();
        return { accepted: true, number: state.sent };
      },
      { idempotencyKey: headers["idempotency-key"] },
    ),
);

app.post<Route<{ from: string; number: number; amount: number }>>(
  "/accounts/:key/deposits",
  { schema: { params, body: fields({ from: NAME, number: POSITIVE, amount: POSITIVE }) } },
  async ({ params: { key }, body: { from, number, amount } }) => {
    await accounts.open(key, ({ state }) => {
      // A Map, because a sender may be named "constructor" or "__proto__".
      const received = new Map(Object.entries(state.received));
      if (number <= (received.get(from) ?? 0)) return;
      state.balance += amount;
      state.received = Object.fromEntries(received.set(from, number));
    });
    return {};
  },
);

const colon = address.lastIndexOf(":");
await app.listen({ host: address.slice(0, colon).replace(/[[\]]/g, ""), port: Number(address.slice(colon + 1)) });
await shards.runUntilSignal(app.server);
await app.close();

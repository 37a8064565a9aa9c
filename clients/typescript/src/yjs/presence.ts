/**
 * Who is in a document, by Yjs's protocol of awareness. It is never stored.
 *
 * Each client reports its state with a clock, and ignores a report about another unless its clock is higher than the last.
 * So after a break, a client and the others would ignore each other's unchanged reports. But a client that is told that it
 * has left raises its clock, and reports again. That is a "nudge".
 *
 * Stock clients also send back all that they hear. So a client belongs to one connection, and only that one changes it.
 */

import * as decoding from "lib0/decoding";
import * as encoding from "lib0/encoding";
import type { LiveConnection } from "../objects/live/api.js";
import { checkEnd, writeMessage } from "./protocol.js";

const GONE = "null";
const MAX_STATE_BYTES = 1024 * 1024;
const MAX_CLIENTS_OF_CONNECTION = 100;
/** A client that has left is remembered until so many others have. */
const MAX_DEPARTED = 1000;

interface Report {
  readonly client: number;
  readonly clock: number;
  /** JSON. */
  readonly state: string;
}

interface Member {
  readonly report: Report;
  readonly connection: LiveConnection;
}

export class Presence {
  readonly #members = new Map<number, Member>();
  readonly #clientsOf = new Map<LiveConnection, Set<number>>();
  /** The last clock of each client that has left, the oldest first. */
  readonly #departed = new Map<number, number>();

  sendAll(connection: LiveConnection): void {
    connection.send(write([...this.#members.values()].map(({ report }) => report)));
  }

  /** A "greeting" is the report about itself with which a client begins a connection. Throws if `body` is malformed. */
  receive(connection: LiveConnection, body: Uint8Array, isGreeting: boolean): void {
    for (const report of read(body)) {
      if (isGreeting && report.state !== GONE) this.#greet(connection, report);
      else if (this.#isNews(connection, report)) this.#accept(connection, report);
    }
  }

  disconnect(connection: LiveConnection): void {
    for (const client of this.#clientsOf.get(connection) ?? []) {
      const { report } = this.#members.get(client) as Member;
      this.#accept(connection, { ...report, state: GONE });
    }
    this.#clientsOf.delete(connection);
  }

  #greet(connection: LiveConnection, report: Report): void {
    // A client that was at an earlier instance only needs its own nudge, because the others have had theirs since.
    const hasReturned = this.#members.has(report.client) || this.#departed.has(report.client);
    this.#accept(connection, report);

    for (const member of hasReturned ? this.#members.values() : [{ report, connection }]) {
      member.connection.send(write([{ ...member.report, state: GONE }]));
    }
  }

  #isNews(connection: LiveConnection, { client, clock, state }: Report): boolean {
    const member = this.#members.get(client);
    if (!member) return state !== GONE && clock > (this.#departed.get(client) ?? -1);
    if (member.connection !== connection) return false;
    return clock > member.report.clock || (clock === member.report.clock && state === GONE);
  }

  #accept(connection: LiveConnection, report: Report): void {
    const { client, state } = report;
    const clients = this.#clientsOf.get(connection) ?? new Set();
    this.#clientsOf.set(connection, clients);
    if (Buffer.byteLength(state) > MAX_STATE_BYTES) {
      throw new RangeError(`a state of presence may have ${MAX_STATE_BYTES} bytes`);
    }
    if (!clients.has(client) && clients.size === MAX_CLIENTS_OF_CONNECTION) {
      throw new RangeError(`a connection may report ${MAX_CLIENTS_OF_CONNECTION} clients`);
    }
    // The other clients would fail on a state that is not JSON.
    JSON.parse(state);

    const former = this.#members.get(client);
    if (former) this.#clientsOf.get(former.connection)?.delete(client);
    this.#members.delete(client);
    this.#departed.delete(client);

    if (state === GONE) {
      this.#noteDeparture(report);
    } else {
      this.#members.set(client, { report, connection });
      clients.add(client);
    }

    // The sender gets its own report too, because `y-websocket` gives up a socket that is silent for 30 s.
    connection.live.broadcast(write([report]));
  }

  #noteDeparture({ client, clock }: Report): void {
    this.#departed.set(client, clock);
    const [oldest = client] = this.#departed.keys();
    if (this.#departed.size > MAX_DEPARTED) this.#departed.delete(oldest);
  }
}

function read(body: Uint8Array): Report[] {
  const decoder = decoding.createDecoder(body);
  const reports: Report[] = [];
  for (let left = decoding.readVarUint(decoder); left > 0; left--) {
    const client = decoding.readVarUint(decoder);
    const clock = decoding.readVarUint(decoder);
    reports.push({ client, clock, state: decoding.readVarString(decoder) });
  }
  checkEnd(decoder);
  return reports;
}

function write(reports: readonly Report[]): Uint8Array {
  const encoder = encoding.createEncoder();
  encoding.writeVarUint(encoder, reports.length);
  for (const { client, clock, state } of reports) {
    encoding.writeVarUint(encoder, client);
    encoding.writeVarUint(encoder, clock);
    encoding.writeVarString(encoder, state);
  }
  return writeMessage("presence", encoding.toUint8Array(encoder));
}

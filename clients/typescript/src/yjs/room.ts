/** Serves one document to `y-websocket`. It takes only what fits, and stores each change before anybody hears of it. */

import * as Y from "yjs";
import type { Awaitable } from "../core/service.js";
import { Rejected } from "../objects/errors.js";
import type { Live, LiveConnection, LiveData } from "../objects/live/api.js";
import { Presence } from "./presence.js";
import { type Message, readMessage, refusingMalformed, writeMessage } from "./protocol.js";
import { applyWhatFits, fits, inserts, readUpdate, type Update } from "./update.js";

const READ_ONLY = "you may not change this document";

export type Permission<Value> = (user: Value, key: string) => Awaitable<boolean>;

interface Peer {
  /** Whether it has yet to answer our state vector. That answer has all that it sends before. */
  owesUpdates: boolean;
  /** A client reports itself before it answers anything. Later reports may be about others. */
  mayGreet: boolean;
}

export class Room {
  readonly #doc: Y.Doc;
  readonly #presence = new Presence();
  readonly #peers = new Map<LiveConnection, Peer>();

  /** `doc` has the stored updates. All its changes from now on are stored, whoever makes them. */
  constructor(doc: Y.Doc, live: Live) {
    this.#doc = doc;
    doc.on("update", (update: Uint8Array, origin: unknown) => {
      const sender = origin as LiveConnection;
      live.store(update);
      live.broadcast(writeMessage("update", update), this.#peers.has(sender) ? { except: sender } : undefined);
    });
  }

  async connect<Value>(connection: LiveConnection<Value>, mayRead: Permission<Value>): Promise<void> {
    const isAllowed = await mayRead(connection.value, connection.live.key);
    if (!isAllowed) throw new Rejected("you may not read this document");

    this.#peers.set(connection, { owesUpdates: true, mayGreet: true });
    connection.send(writeMessage("stateVector", Y.encodeStateVector(this.#doc)));
    this.#presence.sendAll(connection);
  }

  disconnect(connection: LiveConnection): void {
    this.#peers.delete(connection);
    this.#presence.disconnect(connection);
  }

  async receive<Value>(connection: LiveConnection<Value>, data: LiveData, mayWrite: Permission<Value>): Promise<void> {
    const message = refusingMalformed("the message", () => readMessage(data));
    const isAnswer = message.header === "missingUpdates";
    if (!isAnswer && message.header !== "update") {
      refusingMalformed("the message", () => this.#answer(connection, message));
      return;
    }

    const update = refusingMalformed("the message", () => readUpdate(message.body));
    if (isAnswer) {
      this.#peers.set(connection, { owesUpdates: false, mayGreet: false });
      if (!inserts(this.#doc, update) && this.#isKnown(update)) return;
    }

    if (await mayWrite(connection.value, connection.live.key)) this.#edit(connection, update, isAnswer);
    else this.#refuseEdit(connection, update);
  }

  #answer(connection: LiveConnection, { header, body }: Message): void {
    if (header === "stateVector") {
      connection.send(writeMessage("missingUpdates", Y.encodeStateAsUpdate(this.#doc, body)));
    } else if (header === "presence") {
      const peer = this.#peers.get(connection) as Peer;
      this.#presence.receive(connection, body, peer.mayGreet);
      peer.mayGreet = false;
    } else {
      this.#presence.sendAll(connection);
    }
  }

  #edit(sender: LiveConnection, update: Update, isAnswer: boolean): void {
    // What does not fit of an answer has been set aside by its sender too, who does not show it.
    if (isAnswer || fits(this.#doc, update)) {
      applyWhatFits(this.#doc, update, sender);
      return;
    }

    // An edit can overtake those that it builds on, as after a break. The state vector asks for all of them.
    const peer = this.#peers.get(sender) as Peer;
    if (!peer.owesUpdates) {
      peer.owesUpdates = true;
      sender.send(writeMessage("stateVector", Y.encodeStateVector(this.#doc)));
    }
  }

  #refuseEdit(reader: LiveConnection, update: Update): void {
    if (inserts(this.#doc, update)) throw new Rejected(READ_ONLY);

    // Yjs deletes needless formatting and replaced values by itself, so a deletion does not cost the connection.
    if (!this.#isKnown(update)) reader.send(writeMessage("denied", Buffer.from(READ_ONLY)));
  }

  #isKnown(update: Update): boolean {
    return Y.snapshotContainsUpdate(Y.snapshot(this.#doc), update.bytes);
  }
}

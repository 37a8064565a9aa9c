/** The live model and the steps of "Live objects" in tests/contract/README.md. */

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import type { Live, LiveConnection, LiveData, LiveInput, LiveObjects, LiveOptions } from "leasehold";
import { Changes } from "#internal/core/waiting";
import { Cache } from "#internal/objects/owner/cache";
import type { running } from "./chat.js";
import { type Actions, act, type Box, type Boxes, expanded, type Json, play, type Script } from "./contract-boxes.js";
import { SimulatedClock } from "./contract-clock.js";
import { metricOf } from "./live.js";
import { collect, LONG_MS } from "./support.js";
import { healthSetter } from "./testkit-link.js";

/** Some steps first let this much time pass. */
const MOMENT_MS = 10;
const WAITING_ACTIONS = ["wait", "call", "call_existing", "drain"];

/** A socket in memory, which is also its connection's value. Unless it `reads`, a write lasts until `take`. */
class Client {
  readonly name: string;
  readonly script: Script;
  readonly messages: { data: LiveData; onTaken?: () => void }[] = [];
  code: number | undefined;
  reason: string | undefined;
  readonly #reads: boolean;
  readonly #changed = new Changes();
  readonly #input: LiveInput;

  constructor(live: LiveObjects<Model, Client>, name: string, { to = "a", do: script = [], reads = true }: Json) {
    this.name = name;
    this.script = script;
    this.#reads = reads;
    this.#input = live.accept(to, this, this);
  }

  send(data: LiveData): unknown {
    this.#changed.notify();
    if (this.#reads) return this.messages.push({ data });
    return new Promise<void>((onTaken) => this.messages.push({ data, onTaken }));
  }

  close(code: number, reason: string): void {
    this.code = code;
    this.reason = reason;
    this.#changed.notify();
  }

  say(script: Script, pad = 0): void {
    this.#input.receive(JSON.stringify(script) + " ".repeat(pad));
  }

  leave(): void {
    this.#input.closed();
  }

  /** Gives the next message, or nothing after the close. */
  async take(): Promise<LiveData | undefined> {
    if (this.messages.length === 0 && this.code === undefined) await this.#changed.next(LONG_MS);
    const message = this.messages.shift();
    message?.onTaken?.();
    return message?.data;
  }

  /** The messages that have arrived, and the close code if there is one. It does not wait. */
  takeAll(): { messages: unknown[]; code: number | null } {
    const messages = this.messages.splice(0);
    for (const { onTaken } of messages) onTaken?.();
    return { messages: messages.map(({ data }) => JSON.parse(String(data))), code: this.code ?? null };
  }

  async hear(): Promise<unknown> {
    return JSON.parse(String((await this.take()) ?? assert.fail(`it is closed with ${this.code}`)));
  }
}

function wordsIn(update: Uint8Array): string[] {
  return Buffer.from(update).toString().match(/[^ ]+/g) ?? [];
}

function shortened(text: string, maxLength = 20): string | number {
  return text.length > maxLength ? text.length : text;
}

function describeEntry([number, entry]: [number, Json]): string {
  const fields = Object.entries({ ...entry, data: shortened(entry.data, 40) });
  return [number, ...fields.map(([name, value]) => `${name}=${value}`).sort()].join(" ");
}

class Model {
  notes: unknown[] = [];
  words: string[] = [];
  readonly unsaved: unknown[] = [];
  copy: unknown[] = [];
  readonly #boxes: Boxes;
  readonly #live: Live<Client>;

  constructor(boxes: Boxes, live: Live<Client>) {
    this.#boxes = boxes;
    this.#live = live;
  }

  get names(): string[] {
    return this.#live.connections.map(({ value }) => value.name);
  }

  /** The work of `load` and `reload`. */
  async read(box: Box, script: Script): Promise<void> {
    const stored = await box.log("notes").all();
    this.notes = [...stored.map(([, note]) => note), ...this.unsaved];
    this.copy = [...box.state];
    await play({ ...this.#boxes.inTurn(box, script), edit: (value) => this.#edit(value) }, script);
  }

  save(box: Box, script: Script): void {
    const saved = this.unsaved.splice(0);
    for (const note of saved) box.log("notes").append(note);

    const actions: Actions = {
      ...this.#boxes.inTurn(box, script),
      write_copy: () => {
        box.state = [...this.copy];
      },
      each: (action) => playAll(saved.map(() => action)),
      if_saving: (note, action) => playAll(saved.includes(note) ? [action] : []),
    };
    function playAll(script: Script): void {
      for (const action of expanded(script)) act(actions, action);
    }
    playAll(script);
  }

  apply(update: Uint8Array): void {
    for (const word of wordsIn(update)) {
      if (word === "!") this.words = [];
      else this.words.push(word);
    }
  }

  snapshot(script: Script, pad: number): Uint8Array {
    void this.play(script);
    return Buffer.from(this.words.join(" ") + " ".repeat(pad));
  }

  /** Returns a promise only if the script waits. */
  play(script: Script, connection?: LiveConnection<Client>): Promise<void> | undefined {
    const actions = this.#actions(connection);
    const all = expanded(script);
    const waitsAt = all.findIndex(([name]) => WAITING_ACTIONS.includes(name));
    for (const action of waitsAt < 0 ? all : all.slice(0, waitsAt)) act(actions, action);

    const waiting = all[waitsAt];
    if (!waiting) return undefined;
    return Promise.resolve(act(actions, waiting)).then(() => this.play(all.slice(waitsAt + 1), connection));
  }

  #edit(value: unknown): void {
    const note = this.#boxes.value(this.#live, value);
    this.notes.push(note);
    this.unsaved.push(note);
    this.#live.changed();
  }

  #actions(connection: LiveConnection<Client> | undefined): Actions {
    const boxes = this.#boxes;
    const live = this.#live;
    const own = () => connection ?? assert.fail("this script has no connection");
    const text = (value: unknown): string => JSON.stringify(boxes.value(live, value));
    return {
      ...boxes.anywhere(live),
      wait: (flag) => boxes.flag(flag).opened,
      edit: (value) => this.#edit(value),
      edit_copy: (value) => {
        this.copy.push(value);
        live.changed();
      },
      changed: live.changed,
      store: (value, pad = 0) => {
        const update = String(boxes.value(live, value));
        this.apply(Buffer.from(update));
        live.store(Buffer.from(update + " ".repeat(pad)));
      },
      words: () => own().send(JSON.stringify(this.words.map((word) => shortened(word)))),
      reply: (value) => own().send(text(value)),
      tell(name, value) {
        for (const other of live.connections) if (other.value.name === name) other.send(text(value));
      },
      broadcast: (value) => live.broadcast(text(value)),
      relay: (value) => live.broadcast(text(value), { except: own() }),
      notes: () => own().send(JSON.stringify(this.notes)),
      who: () => own().send(JSON.stringify(this.names)),
      close: (code) => own().close(code),
      drain: () => own().drain(),
      call_existing: (key) => boxes.methods.run_existing.call(key, []),
    };
  }
}

function defineLive(boxes: Boxes, options: Json): LiveObjects<Model, Client> {
  const { load = [], save = [], disconnect = [], reload, event, tick } = options;
  const { max_message_bytes: maxMessageBytes = 10_000, snapshot = [], snapshot_pad: snapshotPad = 0 } = options;
  const { marks } = boxes;
  const handlers = {
    save: (box: Box, model: Model) => model.save(box, save),
    reload: (box: Box, model: Model) => marks.push("reload") && model.read(box, reload),
    event: (model: Model, script: unknown) => model.play(script as Script),
  };

  async function loadInto(box: Box, live: Live<Client>, model: Model): Promise<Model> {
    marks.push("load");
    await model.read(box, load);

    live.onEnd(() => marks.push("end"));
    if (tick) {
      const timer = setInterval(() => marks.push("tick") && model.play([["edit", "tick"]]), tick);
      live.signal.addEventListener("abort", () => clearInterval(timer));
    }
    return model;
  }

  const common: Omit<LiveOptions<unknown[], Json, Model, Client>, "load"> = {
    idleMs: options.idle ?? 200,
    maxMessageBytes: maxMessageBytes ?? undefined,
    mustExist: options.must_exist,
    saveDelayMs: options.save_delay,
    retryMs: options.retry,
    save: save ? handlers.save : undefined,
    reload: reload ? handlers.reload : undefined,
    event: event ? handlers.event : undefined,
    connect(model, connection) {
      marks.push(`connect ${connection.value.name}`);
      return model.play(connection.value.script, connection);
    },
    message: (model, connection, data) => model.play(JSON.parse(String(data)), connection),
    disconnect(model, connection) {
      marks.push(`disconnect ${connection.value.name}`);
      return model.play(disconnect, connection);
    },
  };

  const create = (live: Live<Client>) => new Model(boxes, live);
  if (!options.document) {
    return boxes.kind.live<Model, Client>({ ...common, load: (box, live) => loadInto(box, live, create(live)) });
  }

  return boxes.kind.live<Model, Client>({
    ...common,
    updates: {
      create,
      apply: (model, update) => model.apply(update),
      snapshot: (model) => model.snapshot(snapshot, snapshotPad),
      isComplete: options.says_complete === false ? undefined : (model) => !model.words.includes("?"),
    },
    load: loadInto,
  });
}

/** The live side of one scenario. Make it before the testkit, whose timers must be simulated too. */
export class Rooms {
  readonly clock: SimulatedClock;
  readonly #boxes: Boxes;
  readonly #live: LiveObjects<Model, Client>;
  readonly #clients = new Map<string, Client>();
  readonly #setHealth: ReturnType<typeof healthSetter>;
  #cache: Cache | undefined;

  constructor(t: TestContext, boxes: Boxes, options: Json = {}) {
    this.clock = new SimulatedClock(t);
    this.#boxes = boxes;
    this.#live = defineLive(boxes, options);
    this.#setHealth = healthSetter(t);

    const { find } = Cache.prototype;
    const rooms = this;
    t.mock.method(Cache.prototype, "find", function (this: Cache, kind: string, key: string) {
      rooms.#cache = this;
      return find.call(this, kind, key);
    });
  }

  /** The steps that move the clock themselves. */
  timedSteps({ shards, logs }: Awaited<ReturnType<typeof running>>): Actions {
    const soon = (observe: (value: Json) => unknown) => async (value: Json) => {
      await this.clock.pass(MOMENT_MS);
      return observe(value);
    };
    return {
      pass: (ms) => this.clock.pass(ms),
      quiet: soon((name) => assert.deepEqual([this.#client(name).messages, this.#client(name).code], [[], undefined])),
      marked: soon((value) => this.#boxes.marks.filter((mark) => mark === value).length),
      logged: soon((texts: string[]) => {
        // A stack has words of its own.
        const lines = logs.map((entry) => entry.replace(/\n.*/s, ""));
        return lines.filter((line) => texts.every((text) => line.includes(text))).length;
      }),
      entries: soon(async (key) => {
        const entries = await this.#boxes.kind.at(key).log("leasehold.updates").all();
        return entries.map(describeEntry);
      }),
      gauges: soon(() =>
        Promise.all(["instances", "connections"].map((it) => metricOf(shards, `live_${it}{kind="box"}`))),
      ),
    };
  }

  steps(step: Json): Actions {
    return {
      connect: (name) => void this.#connect(name, step),
      join: async (name) => {
        const client = this.#connect(name, step);
        client.say([["reply", "in"]]);
        assert.equal(await client.hear(), "in");
      },
      say: (name) => {
        const scripts = step.times ? expanded([["repeat", step.times, step.do]]) : [step.do];
        for (const script of scripts) this.#client(name).say(script, step.pad);
      },
      hear: async (name) => {
        const heard = [];
        while (heard.length < (step.take ?? 1)) heard.push(await this.#client(name).hear());
        return step.take ? heard : heard[0];
      },
      heard: (name) => this.#client(name).takeAll(),
      closed: async (name) => {
        const client = this.#client(name);
        for (let data = await client.take(); data !== undefined; data = await client.take()) {
          assert.ok(step.skip, `it has heard ${data.slice(0, 100)}`);
        }
        return client.code;
      },
      reason: (name) => this.#client(name).reason,
      leave: (name) => this.#client(name).leave(),
      use: (key) => this.#live.use<unknown>(key, (model) => model.play(step.do) ?? [...model.notes]),
      use_who: (key) => this.#live.use(key, (model) => model.names),
      updates: async (key) => {
        const updates = await collect(this.#boxes.kind.at(key).updates());
        return updates.map((update) => wordsIn(update).map((word) => shortened(word)));
      },
      database: (how) => this.setDatabase(how),
    };
  }

  setDatabase(how: string): void {
    if (how === "rewound") this.#cache?.dropRows();
    else this.#setHealth(how as never);
  }

  #connect(name: string, step: Json): Client {
    const client = new Client(this.#live, name, step);
    this.#clients.set(name, client);
    return client;
  }

  #client(name: string): Client {
    return this.#clients.get(name) ?? assert.fail("no such connection");
  }
}

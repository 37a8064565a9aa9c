/** The kind that plays the scripts of tests/contract/README.md. */

import {
  Kind,
  type Live,
  NotFound,
  ObjectError,
  OutcomeUnknown,
  type OutputTask,
  Rejected,
  type Task,
  type TaskFailure,
  type Turn,
} from "leasehold";
import { unlessAborted } from "#internal/core/waiting";
import { BoxTables } from "./contract-tables.js";
import { gate } from "./support.js";

// biome-ignore lint/suspicious/noExplicitAny: The scenario files give it its shape.
export type Json = any;
export type Script = [string, ...Json[]][];
export type Box = Turn<unknown[]>;
/** Each gives its value, if it has one. */
export type Actions = Record<string, (...args: Json[]) => unknown>;

export function collection(box: { log(name: string): unknown; map(name: string): unknown }, of: string): Json {
  const [form, name] = of.split(":") as ["log" | "map", string];
  return box[form](name);
}

export function act(actions: Actions, [name, ...args]: Script[number]): unknown {
  const action = actions[name];
  if (!action) throw new Error(`unknown action: ${name}`);
  return action(...args);
}

/** Writes each `repeat` out. */
export function expanded(script: Script): Script {
  return script.flatMap((action) => {
    const [name, length, inner] = action;
    if (name !== "repeat") return [action];
    return Array.from({ length }, (_, at) => JSON.parse(JSON.stringify(inner).replaceAll("#", String(at + 1))));
  });
}

export async function play(actions: Actions, script: Script): Promise<unknown[]> {
  const given = [];
  for (const action of expanded(script)) given.push(await act(actions, action));
  return given.filter((value) => value !== undefined);
}

/** Each scenario has its own. */
export class Boxes {
  readonly marks: unknown[] = [];
  readonly attempts: Task[] = [];
  readonly kind: Kind<unknown[]>;
  readonly methods: Record<string, Json>;
  /** The scenario's time 0. */
  start = 0;
  /** The cursor of the last event that an `output` step has taken. */
  cursor: string | undefined;
  readonly tasks: Record<string, Json>;
  /** The ids that `start` has returned. */
  readonly started: string[] = [];
  readonly #tables: BoxTables;
  readonly #ids: string[] = [];
  readonly #flags = new Map<string, ReturnType<typeof gate> & { isSet?: true }>();

  constructor(onAlarm: Script = [], tables: string[] = []) {
    this.#tables = new BoxTables(tables);
    const kind = new Kind<unknown[]>("box", {
      initial: () => [],
      onAlarm: (key) => this.open(key, onAlarm),
      inserts: this.#tables.inserts,
    });
    this.#tables.deriveFrom(kind);
    const plain = (box: Box, script: Script): unknown[] => {
      const actions = this.inTurn(box, script);
      return expanded(script)
        .map((action) => act(actions, action))
        .filter((value) => value !== undefined);
    };
    const run = kind.method("run", plain);
    const keep = kind.method("keep", (box, parts: Uint8Array[]) => {
      for (const part of parts) box.log("blobs").append(part);
      return parts;
    });
    const echo = kind.task("echo", { then: keep }, async (_, parts: Uint8Array[]) => parts);
    const onFailure = kind.method("gave_up", (box, failure: TaskFailure) => {
      box.state.push({ ...failure, id: this.#numberOf(failure.id) });
    });
    const work = async (task: Task, script: Script): Promise<Script> => {
      this.attempts.push(task);
      return (await play(this.#inTask(task), script)).flat() as Script;
    };
    this.kind = kind;
    this.methods = {
      run,
      keep,
      run_async: kind.method("run_async", async (box, script: Script) => play(this.inTurn(box, script), script)),
      run_existing: kind.method("run_existing", { mustExist: true }, plain),
      run_creating: kind.method("run_creating", { creates: true }, plain),
      relay: kind.method("relay", (box, parts: Uint8Array[]) => {
        box.send(keep, "b", parts);
        echo.start(box, parts);
        return parts;
      }),
    };
    this.tasks = {
      work: kind.task("work", { tries: 3, timeoutMs: 60_000, limit: 2, then: run, onFailure }, work),
      once: kind.task("once", { tries: 1, then: run, onFailure }, work),
      bare: kind.task("bare", work),
      stream: kind.task("stream", { tries: 2, timeoutMs: 60_000, limit: 2, then: run, onFailure, output: true }, work),
      brief: kind.task("brief", { tries: 1, onFailure, output: true, keepOutputMs: 10_000 }, work),
    };
  }

  open(key: string, script: Script, idempotencyKey?: string): Promise<unknown[]> {
    return this.kind.open(key, (box) => play(this.inTurn(box, script), script), { idempotencyKey });
  }

  set(flag: string): void {
    Object.assign(this.flag(flag), { isSet: true }).open();
  }

  sinceStart(time: Date | null): number | null {
    return time && time.getTime() - this.start;
  }

  flag(name: string): ReturnType<typeof gate> & { isSet?: true } {
    const flag = this.#flags.get(name) ?? gate();
    this.#flags.set(name, flag);
    return flag;
  }

  #numberOf(id: string): number {
    return this.#ids.indexOf(id) + 1 || this.#ids.push(id);
  }

  value(actor: Pick<Live, "key">, value: unknown): unknown {
    if (typeof value !== "string" || !value.startsWith("$")) return value;
    const [box, task] = [actor as Box, actor as Task];
    const values: Actions = {
      $text: (length) => "x".repeat(Number(length)),
      $key: () => actor.key,
      $now: () => this.sinceStart(this.kind.now()),
      $state: () => [...box.state],
      $due: () => this.sinceStart(box.due),
      $alarm: () => this.sinceStart(box.alarm),
      $attempt: () => task.attempt,
      $may_have_begun: () => task.mayHaveBegun,
      $name: () => task.name,
      $id: () => this.#numberOf(task.id),
    };
    return act(values, value.split(":") as [string]);
  }

  #timing({ after, at, name }: Json) {
    return { afterMs: after, at: at === undefined ? at : new Date(this.start + at), name };
  }

  anywhere(actor: Pick<Live, "key">): Actions {
    return {
      mark: (value) => void this.marks.push(this.value(actor, value)),
      fail: (flag) => {
        if (!this.flag(flag).isSet) throw Object.assign(new Error(flag), { name: "Broken" });
      },
      reject: (code, message = "refused") => {
        throw new Rejected(message, { code });
      },
      raise: (code) => {
        if (code === "OUTCOME_UNKNOWN") throw new OutcomeUnknown("raised");
        if (code === "NOT_FOUND") throw new NotFound("raised");
        throw new ObjectError(code, "raised");
      },
      throw: () => {
        throw Object.assign(new Error("thrown"), { name: "Broken" });
      },
      panic: () => {
        throw undefined;
      },
      call: async (key, script) => void (await this.methods.run.call(key, script)),
    };
  }

  inTurn(box: Box, script: Script): Actions {
    return {
      ...this.anywhere(box),
      wait: (flag) => unlessAborted(box.signal, this.flag(flag).opened),
      note: (value) => void box.state.push(this.value(box, value)),
      clear: () => void box.state.splice(0),
      give: (value) => this.value(box, value),
      delete: () => box.delete(),
      erase: () => box.erase(),
      publish: (value) => box.publish(this.value(box, value)),
      insert: (table, row) => this.#tables.insert(box, table, row),
      cancel: (name) => box.cancel(name),
      alarm: (ms) => {
        box.alarm = ms === null ? null : new Date(box.now().getTime() + ms);
      },
      send: (key, sent, { method = "run", ...when } = {}) => {
        if (Object.keys(when).length === 0) box.send(this.methods[method], key, sent);
        else box.schedule(this.#timing(when), this.methods[method], key, sent);
      },
      again: (ms) => box.schedule({ at: new Date(Number(box.due) + ms) }, this.methods.run, box.key, script),
      start: (task, sent, when = {}) => {
        const id = this.tasks[task].with(this.#timing(when)).start(box, sent);
        if (id !== undefined) this.started.push(id);
      },
      append: (of, value) => collection(box, of).append(this.value(box, value)),
      put: (of, position, value) => collection(box, of).put(position, this.value(box, value)),
      remove: (of, position) => collection(box, of).delete(position),
      get: async (of, position) => (await collection(box, of).get(position)) ?? null,
      page: (of, range) => collection(box, of).page(range),
      trim: (of, range) => collection(box, of).deleteRange({ limit: 100, ...range }),
    };
  }

  #inTask(task: Task): Actions {
    return {
      ...this.anywhere(task),
      wait: (flag) =>
        unlessAborted(task.signal, this.flag(flag).opened).catch((error) => {
          this.marks.push("stopped");
          throw error;
        }),
      own_call: async (script) => void this.marks.push(...((await task.call(this.methods.run, script)) as unknown[])),
      emit: (value) => (task as OutputTask).emit(this.value(task, value)),
      emit_many: async (count) => {
        for (let item = 1; item <= count; item++) await (task as OutputTask).emit(item);
      },
      return: (script) => script,
      in_attempt: (number, action) => (task.attempt === number ? act(this.#inTask(task), action) : undefined),
    };
  }
}

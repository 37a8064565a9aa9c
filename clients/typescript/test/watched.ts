/** Runs `watched-service.ts` as a process, and plays its holder. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, openSync, readSync, writeSync } from "node:fs";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import { ScriptedHolder, until } from "./support.js";

export const SERVICE = fileURLToPath(new URL("watched-service.js", import.meta.url));
const FILE_BYTES = 32 * 1024;
const SAMPLE_AT = 8192;
const ANSWERS: Record<string, object> = {
  load: { type: "object", version: 1, json: "0", alarm: 5 },
  commit: { type: "committed", version: 2 },
};
export const ROOM = { kind: "room", key: "a", epoch: 7 };

interface Running {
  readonly run: number;
  readonly kind: string;
  readonly key: string;
  readonly name: string;
  readonly work?: string;
}

interface Sample {
  readonly number: number;
  readonly running?: Running;
  readonly request?: string;
  readonly stack?: string;
}

/** Such as `room a edit method`. Code that must not be blamed lacks the last word. */
export function named(running: Running | undefined): string | undefined {
  return running && [running.kind, running.key, running.name, running.work].join(" ").trim();
}

interface Setup {
  readonly flags?: string[];
  readonly program?: string;
  /** Whether the holder offers its file, and whether the file is there. */
  readonly file?: "offered" | "unknown" | "missing";
}

export async function watched(t: TestContext, fault: string, setup: Setup = {}) {
  const { flags = [], program = SERVICE, file = "offered" } = setup;
  const holder = await new ScriptedHolder().listen(t);
  const path = `${holder.path}.running`;
  const descriptor = openSync(file === "missing" ? `${path}.other` : path, "w+");
  writeSync(descriptor, Buffer.alloc(FILE_BYTES));
  holder.ignored.delete("figures");
  holder.greeting.features = ["tables"];
  holder.greeting.running_file = file !== "unknown" || undefined;

  const child = spawn(process.execPath, [...flags, program, holder.path, fault]);
  const exited = once(child, "close");
  const output: string[] = [];
  const errors: string[] = [];
  createInterface(child.stdout).on("line", (line) => output.push(line));
  createInterface(child.stderr).on("line", (line) => errors.push(line));
  t.after(async () => {
    child.kill("SIGKILL");
    await exited;
    closeSync(descriptor);
  });

  await holder.answer({ own: { 0: 7 } });
  await holder.line("claim", ({ have }) => have[0]);
  const objects = await until(() => holder.objects.socket);
  const send = (...lines: object[]) => objects.write(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  createInterface(objects)
    .on("error", () => objects.destroy())
    .on("line", (text) => {
      const { type, line } = JSON.parse(text);
      if (ANSWERS[type]) send({ ...ANSWERS[type], to: line });
    });
  send(holder.greeting);
  const line = (type: string) => until(() => holder.objects.lines.find((line) => line.type === type));
  await line("task");

  const textAt = (position: number): string => {
    const bytes = Buffer.alloc(FILE_BYTES);
    readSync(descriptor, bytes, { position });
    return bytes.toString().split("\n", 1)[0] ?? "";
  };
  const mark = (): Running | undefined => (textAt(1)[0] === "+" ? JSON.parse(textAt(2)) : undefined);

  let lastNumber = 0;
  /** The next sample whose stack has `frame`. A busy machine can cause others. */
  const sample = (frame: string): Promise<Sample> =>
    until(() => {
      const found = wholeSample(textAt(SAMPLE_AT));
      if (!found?.stack?.includes(frame) || found.number === lastNumber) return undefined;
      lastNumber = found.number;
      return found;
    });

  /** Causes the fault in `place`. The holder begins methods, messages, alarms and tasks, and the service the rest. */
  const begin = (place: string): void => {
    const run = { type: "run", run: 1, ...ROOM, method: "edit", args: "[]" };
    const lines: Record<string, object> = {
      method: run,
      "stored message": { ...run, message: true },
      "background call": { ...run, background: true },
      alarm: { type: "alarm", ...ROOM, alarm: 5 },
      derive: { type: "derive", run: 1, kind: "room", table: "seats", objects: [{ key: "a", json: "13" }] },
      task: { type: "attempt", attempt: 1, ...ROOM, task: "render", args: "[]", id: "1", count: 1 },
    };
    if (lines[place]) send(lines[place]);
    else child.stdin.write(`${place}\n`);
  };
  /** Like `begin`, and gives the outcome that the service prints. */
  const ask = (place: string): Promise<string> => {
    begin(place);
    return until(() => output.shift());
  };
  /** Returns when the service has read the list. */
  const hold = async (...works: string[]): Promise<void> => {
    const drop = holder.objects.lines.length;
    send({ type: "held", work: works.map((work) => ({ kind: "room", key: "a", work })) }, { type: "drop_cache", drop });
    await until(() => holder.objects.lines.some((line) => line.drop === drop));
  };
  const isShortOfMemory = (): boolean => textAt(0)[0] === "!";
  return { holder, path, exited, errors, send, line, begin, ask, hold, mark, sample, isShortOfMemory };
}

function wholeSample(text: string): Sample | undefined {
  try {
    return JSON.parse(text);
  } catch {
    // There is none yet, or it is being written.
    return undefined;
  }
}

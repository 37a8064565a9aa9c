/**
 * Starts and stops a holder (`shard-executor hold`) as a child of this process, with its socket in a private folder.
 */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { lstatSync, mkdirSync, mkdtempSync, openSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { describe, LeaseholdError } from "./errors.js";
import { within } from "./waiting.js";

/**
 * The path of a Unix socket is limited to about 100 bytes. If the temporary folder's path is longer than this, `/tmp`
 * is used instead.
 */
const MAX_TMPDIR_BYTES = 60;
const STOP_WITHIN_MS = 5000;

/** Knows where the package's binaries are installed. */
export interface Installation {
  packagedBinary(name: string): string | undefined;
  /** What to tell a user whose installation lacks the binaries. */
  installAdvice(): string;
  /** The package's name and release, for messages. */
  nameThisPackage(): string;
}

/** The path of `shard-executor`, or its bare name if only the `PATH` can have it. */
export function executorProgram({ packagedBinary }: Installation): string {
  if (process.platform === "win32") {
    throw new LeaseholdError("NO_EXECUTOR", "cannot start shard-executor: Windows has none. Use WSL or a container");
  }
  return process.env.LEASEHOLD_EXECUTOR?.trim() || packagedBinary("shard-executor") || "shard-executor";
}

export function cannotStart(program: string, why: string, { installAdvice }: Installation): LeaseholdError {
  const advice =
    `${installAdvice()}, or set LEASEHOLD_EXECUTOR to the path of shard-executor. ` +
    "A bundle does not contain it: copy it from node_modules/leasehold*/libexec";
  return new LeaseholdError("NO_EXECUTOR", `cannot start ${program}: ${why}. ${advice}`);
}

/** The open descriptor of each `.alive` file, by the path of its identity file. */
const aliveFiles = new Map<string, number>();

/**
 * Opens the `.alive` file that a unit (`shard-manager up` or `dev`) creates beside the identity file. The descriptor
 * becomes the holder's standard input.
 *
 * The holder locks the file, and the lock lasts while any process has this descriptor open. Never close it: a restarted
 * unit takes a free lock as proof that this process has ended.
 */
function openAliveFile(identityFile: string): number | "ignore" {
  try {
    const file = aliveFiles.get(identityFile) ?? openSync(`${identityFile}.alive`, "r");
    aliveFiles.set(identityFile, file);
    return file;
  } catch {
    // The holder reports a bad path, and records that there is no lock.
    return "ignore";
  }
}

export class ChildHolder {
  readonly socket: string;
  readonly #installation: Installation;
  readonly #stdin: number | "ignore";
  #process: ChildProcess | undefined;

  constructor(installation: Installation, identityFile?: unknown) {
    this.#stdin = typeof identityFile === "string" ? openAliveFile(identityFile) : "ignore";
    this.#installation = installation;
    const parent = Buffer.byteLength(tmpdir()) <= MAX_TMPDIR_BYTES ? tmpdir() : "/tmp";
    this.socket = join(mkdtempSync(join(parent, "leasehold-")), "holder.sock");
  }

  /** How the last holder ended, if it has. */
  get exit(): string | undefined {
    const { exitCode = null, signalCode = null } = this.#process ?? {};
    return signalCode ?? (exitCode === null ? undefined : `exit code ${exitCode}`);
  }

  /** Starts a holder, unless one is running. */
  async start(): Promise<void> {
    if (this.#process && this.exit === undefined) return;
    const program = executorProgram(this.#installation);
    const args = ["hold", "--child", "--socket", this.socket];
    this.#restoreFolder();

    try {
      // A detached holder outlives a kill of this process group, and can still hand the shards over.
      const child = spawn(program, args, { detached: true, stdio: [this.#stdin, "ignore", "inherit"] });
      if (child.pid !== undefined) this.#process = child;
      await once(child, "spawn");
      child.unref();
    } catch (error) {
      throw cannotStart(program, describe(error), this.#installation);
    }
  }

  /** Kills the holder, and returns whether one was running. */
  kill(): boolean {
    return this.#process?.kill("SIGKILL") ?? false;
  }

  /** Ends the holder, and removes its folder. */
  async stop(): Promise<void> {
    const child = this.#process;
    if (child && this.exit === undefined) {
      const exited = once(child, "exit");
      child.kill("SIGTERM");
      if (!(await within(STOP_WITHIN_MS, exited))) child.kill("SIGKILL");
      await within(STOP_WITHIN_MS, exited);
    }
    rmSync(dirname(this.socket), { recursive: true, force: true });
  }

  /**
   * Makes the socket's folder again, because a holder removes it when it ends. Throws if another user has taken its
   * name in the meantime.
   */
  #restoreFolder(): void {
    const folder = dirname(this.socket);
    mkdirSync(folder, { recursive: true, mode: 0o700 });
    const found = lstatSync(folder);
    if (!found.isDirectory() || found.uid !== process.getuid?.() || (found.mode & 0o077) !== 0) {
      throw new LeaseholdError("FAILED", `${folder} is no longer a private folder of this user`);
    }
  }
}

// The processes of one test, in a temporary folder and on free loopback ports.
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, chownSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { BIN, until } from "../../../tests/system/page/harness.mjs";

export { BIN };

const POSTGRES = "/usr/lib/postgresql/15/bin";

export async function freePort(wanted = 0) {
  const server = createServer().listen(wanted, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

// The first of `count` free ports in a row.
export function freePorts(count) {
  const find = async () => {
    const first = await freePort();
    const tried = await Promise.allSettled(Array.from({ length: count }, (_, at) => freePort(first + at)));
    return tried.every(({ status }) => status === "fulfilled") && first;
  };
  return until(find, () => `${count} free ports`);
}

export class Processes {
  folder = mkdtempSync(join(tmpdir(), "leasehold-node-"));
  children = [];

  constructor(t, env) {
    this.env = { ...env, TMPDIR: this.folder };
    t.after(() => this.#stop());
  }

  logs = () => this.children.map((child) => `\n--- ${child.spawnargs.join(" ")}\n${child.log.slice(-3000)}`).join("");

  until(what, ask) {
    return until(ask, () => `${what}${this.logs()}`);
  }

  run(program, ...args) {
    return execFileSync(program, args, { cwd: this.folder, env: this.env, encoding: "utf8", timeout: 120_000 });
  }

  // Each has a process group of its own, which `signal` ends after the test.
  start(program, args, { signal = "SIGKILL", ...options } = {}) {
    const child = spawn(program, args, { cwd: this.folder, env: this.env, detached: true, ...options });
    Object.assign(child, { log: "", signal, closed: false });
    for (const output of [child.stdout, child.stderr]) output.on("data", (text) => (child.log += text));
    child.on("close", () => (child.closed = true));
    this.children.push(child);
    return child;
  }

  // Starts `dev`, which takes free ports if its own are in use, and reads its addresses.
  async dev(program, args, options) {
    const child = this.start(program, args, options);
    const banner = /manager +gRPC (\S+),.*\n +gateway .*HTTP ([^\s,]+).*\n/;
    const [, managers, gateway] = await this.until("dev", () => child.log.match(banner));
    return { child, managers, gateway };
  }

  async postgres() {
    const [data, port] = [join(this.folder, "postgres"), await freePort()];
    mkdirSync(data);
    // PostgreSQL does not run as root.
    const id = (flag) => Number(this.run("id", flag, "postgres"));
    const user = process.getuid() === 0 ? { uid: id("-u"), gid: id("-g") } : {};
    if (user.uid) chownSync(data, user.uid, user.gid);
    chmodSync(this.folder, 0o755);
    const initdb = ["--auth=trust", "--no-sync", "-U", "test", "-D", data];
    execFileSync(`${POSTGRES}/initdb`, initdb, { cwd: data, timeout: 120_000, ...user });
    const args = ["-D", data, "-h", "127.0.0.1", "-p", port, "-k", "", "-F"];
    const child = this.start(`${POSTGRES}/postgres`, args, { signal: "SIGQUIT", ...user });
    await this.until("PostgreSQL", () => child.log.includes("ready to accept connections"));
    return `postgres://test@127.0.0.1:${port}/postgres`;
  }

  // A holder shares its application's stderr, so an application is `closed` only when its holder has ended too.
  async #stop() {
    for (const child of this.children.toReversed()) {
      try {
        if (!child.closed) process.kill(-child.pid, child.signal);
      } catch (error) {
        if (error.code !== "ESRCH") throw error;
      }
      await this.until(`the end of ${child.spawnfile}`, () => child.closed);
    }
    rmSync(this.folder, { recursive: true });
  }
}

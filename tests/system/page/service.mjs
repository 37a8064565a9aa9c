// app.mjs under `up` or `dev`, and its page.
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { Processes, freePorts } from '../../../clients/typescript/e2e/processes.mjs';
import { WebSocket } from '../../../clients/typescript/node_modules/ws/wrapper.mjs';
import { BIN, Tabs, binary } from './harness.mjs';

const APP = ['--', process.execPath, resolve('tests/system/page/app.mjs')];
const MANAGER = binary('shard-manager');
const KEYS = ['board', 'note', 'lounge', 'open'].map((it) => `--key=path:/${it}/{key}`);
const LINK = /(http:\S+login=\w+)\n/;

export class Service extends Processes {
  units = [];

  constructor(t, browser) {
    super(t, { PATH: `${BIN}:${process.env.PATH}`, USER: 'ada' });
    Object.assign(this.env, { FLAGS: this.folder, XDG_RUNTIME_DIR: this.folder });
    this.tabs = new Tabs(browser);
    t.after(() => this.tabs.stop());
  }

  async database() {
    Object.assign(this.env, { LEASEHOLD_STORE: await this.postgres(), LEASEHOLD_NAME: 'chat' });
  }

  // Starts so many more units, and waits until all have shards.
  async up(count) {
    for (let started = 0; started < count; started++) {
      const port = await freePorts(5), HOME = join(this.folder, String(this.children.length));
      const flags = [`--cluster-port=${port}`, `--port=${port + 4}`, '--address=127.0.0.1', '--stop-within=5s', ...KEYS];
      mkdirSync(HOME);
      const unit = this.start(MANAGER, ['up', ...flags, '--set=cluster.shard_count=24', '--set=rebalance.settle=0s', ...APP], { env: { ...this.env, HOME } });
      this.units.push(Object.assign(unit, { gateway: `http://127.0.0.1:${port + 4}`, name: `127.0.0.1-${port + 2}`, page: `http://127.0.0.1:${port + 1}/` }));
      this.gateway = unit.gateway;
      await this.until('a ready unit', () => fetch(`${this.gateway}/readyz`).then((it) => it.ok, () => false));
    }
    const owners = () => this.report('executors').filter((it) => it.owned === 24 / this.units.length);
    await this.until('equal shares', () => owners().length === this.units.length);
  }

  async down(units = this.units) {
    this.units = this.units.filter((it) => !units.includes(it));
    units.forEach((it) => it.kill('SIGTERM'));
    await this.until('the end of the units', () => units.every((it) => it.closed));
  }

  // Returns the link that `dev` prints.
  async develop() {
    const { child, gateway } = await this.dev(MANAGER, ['dev', '--port=0', '--copies=1', ...APP], { signal: 'SIGTERM' });
    this.gateway = gateway;
    return child.log.match(LINK)[1];
  }

  // Starts `shard-manager page`, and returns its link.
  async page(...flags) {
    this.server = this.start(MANAGER, ['page', '--port=0', ...flags]);
    return (await this.until('the link', () => this.server.log.match(LINK)))[1];
  }

  command = (...words) => this.run(MANAGER, ...words);
  // `status` exits with 1 while it lists a problem.
  status = () => spawnSync(MANAGER, ['status'], { env: this.env, encoding: 'utf8' }).stdout;
  report = (...words) => JSON.parse(this.command(...words, '--json'));
  psql = () => ['/usr/lib/postgresql/15/bin/psql', this.env.LEASEHOLD_STORE, '-XAt', '-v', 'ON_ERROR_STOP=1'];
  sql = (statement) => this.run(...this.psql(), '-c', statement).trim();

  async call(method, key, ...args) {
    const response = await fetch(`${this.gateway}/${method}/${encodeURIComponent(key)}`, { method: 'POST', body: JSON.stringify(args) });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method}: ${text}`);
  }

  // Connects to a live object. The end of its unit closes the socket.
  async connect(kind, key) {
    const socket = new WebSocket(`${this.gateway.replace('http', 'ws')}/${kind}/${key}`);
    await once(socket, 'open');
    return socket;
  }

  board = (key) => this.connect('board', key);

  // Makes tasks, mails, alarms, blocks and saves fail, and returns a function that mends them.
  expire() {
    writeFileSync(join(this.folder, 'expired'), '');
    return () => rmSync(join(this.folder, 'expired'));
  }
}

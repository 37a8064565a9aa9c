// Real processes on free loopback ports, and Chromium.
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer as createHttpServer, request } from 'node:http';
import { createRequire } from 'node:module';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { basename, join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

const PATIENCE_MS = 60000;
export const BIN = resolve(process.env.BIN || join(process.env.CARGO_TARGET_DIR ?? 'target', 'debug'));
export const binary = (name) => join(BIN, name);
export const TOKENS = { admin: 'the-admin-token-of-this-test', join: 'the-join-token-of-this-test' };

export function launch() {
  const { chromium } = createRequire(resolve('target/page/index.js'))('playwright-core');
  const executablePath = process.env.CHROMIUM ?? execFileSync('sh', ['-c', 'command -v chromium']).toString().trim();
  const off = ['gpu', 'quic', 'background-networking', 'component-update', 'sync'].map((it) => `--disable-${it}`);
  const loopbackOnly = ['--no-proxy-server', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'];
  return chromium.launch({ executablePath, args: [...off, ...loopbackOnly, '--no-first-run'] });
}

export async function until(ask, describe) {
  for (const end = Date.now() + PATIENCE_MS; Date.now() < end; await sleep(50)) {
    const answer = await ask();
    if (answer) return answer;
  }
  throw new Error(`timed out: ${await describe()}`);
}

// Waits until the text of `selector` matches, and returns the match.
export function shows(page, selector, pattern) {
  const text = () => page.evaluate((it) => document.querySelector(it)?.innerText.replace(/\s+/g, ' ') ?? '', selector);
  return until(async () => (await text()).match(pattern), async () => `${selector} is not ${pattern}: ${await text()}`);
}

async function freeUrl() {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address();
  await once(server.close(), 'close');
  return `http://127.0.0.1:${port}`;
}

export async function enter(page, text) {
  await page.keyboard.insertText(text);
  await page.keyboard.press('Enter');
}

export const picture = (page, name) => page.screenshot({ path: `target/page/${name}.png`, fullPage: true });

// The pages of one test.
export class Tabs {
  pages = [];
  // Script errors, broken content security rules and requests to other hosts.
  faults = [];

  constructor(browser) {
    this.browser = browser;
  }

  async open(url, options) {
    const page = await this.browser.newPage({ viewport: { width: 1600, height: 900 }, ...options });
    this.pages.push(page);
    page.on('pageerror', (error) => this.faults.push(error.stack));
    page.on('console', (line) => /Content Security/.test(line.text()) && this.faults.push(line.text()));
    page.on('request', (it) => new URL(it.url()).hostname !== '127.0.0.1' && this.faults.push(it.url()));
    // For work on the script and the styles without a build.
    if (process.env.FROM_SOURCE) {
      await page.route('**/page/*', (route) => route.fulfill({ path: `src/page/assets/${basename(route.request().url())}` }));
    }
    await page.addInitScript(() => {
      window.drawings = [];
      new PerformanceObserver((list) => drawings.push(...list.getEntries().map((it) => it.duration))).observe({ type: 'measure' });
    });
    await page.goto(url);
    return page;
  }

  async stop() {
    await Promise.all(this.pages.map((page) => page.close()));
    if (this.faults.length) throw new Error(this.faults.join('\n'));
  }
}

export class Cluster extends Tabs {
  folder = mkdtempSync(join(tmpdir(), 'leasehold-page-'));
  children = [];
  proxies = [];

  constructor(browser, ...shared) {
    super(browser);
    this.shared = ['cluster.name=orders', 'lease.profile=lan', 'listen.grpc=127.0.0.1:0', 'listen.http=127.0.0.1:0', ...shared];
    for (const [file, token] of Object.entries(TOKENS)) writeFileSync(join(this.folder, file), token, { mode: 0o600 });
  }

  start(program, args) {
    const child = spawn(program, args, { cwd: this.folder, stdio: ['ignore', 'ignore', 'pipe'] });
    Object.assign(child, { log: '', ended: once(child, 'exit') });
    child.stderr.on('data', (text) => (child.log += text));
    this.children.push(child);
    return child;
  }

  serve(name, settings) {
    const flags = [...this.shared, ...settings].map((it) => `--set=${it}`);
    return this.start(binary(name), ['--log-format=json', '--log=info', 'serve', ...flags]);
  }

  async manager(...settings) {
    const child = this.serve('shard-manager', ['store.url=sqlite:manager.db', 'rebalance.settle=2s', ...settings]);
    const [line] = await until(() => child.log.match(/.*"serving".*\n/), () => child.log);
    const field = (name) => line.match(`"${name}":"(.*?)"`)[1];
    this.grpc ??= field('grpc');
    return Object.assign(child, { url: `http://${field('http')}/` });
  }

  executor(number, ...settings) {
    return this.serve('shard-executor', [`executor.managers=${this.grpc}`, `executor.name=orders-${number}`, 'oplog.url=memory:', ...settings]);
  }

  // Library hosts in one process: hosts.rs.
  hosts(...names) {
    return this.start(binary('examples/page-hosts'), [this.grpc, ...names]);
  }

  // Makes a file that steers the hosts, and returns a function that removes it.
  flag(name) {
    writeFileSync(join(this.folder, name), '');
    return () => rmSync(join(this.folder, name));
  }

  // A proxy to `target` under the path /leasehold/. It demands Basic credentials. It passes them on, or else `authorization`.
  async proxy(target, { username, password }, authorization) {
    const expected = `Basic ${btoa(`${username}:${password}`)}`;
    const server = createHttpServer((asked, answer) => {
      const given = asked.headers.authorization;
      if (given && given !== expected) this.faults.push(`the page sent Authorization to ${asked.url}`);
      if (given !== expected) return answer.writeHead(401, { 'www-authenticate': 'Basic realm="proxy"' }).end();
      const options = { method: asked.method, headers: { ...asked.headers, authorization: authorization ?? given } };
      const onward = request(target + asked.url.replace(/^\/(leasehold\/)?/, ''), options, (reply) => {
        reply.on('error', () => answer.destroy()).pipe(answer.writeHead(reply.statusCode, reply.headers));
      });
      asked.pipe(onward).on('error', () => answer.destroy());
      answer.on('close', () => onward.destroy());
    }).listen(0, '127.0.0.1');
    this.proxies.push(server);
    await once(server, 'listening');
    return `http://127.0.0.1:${server.address().port}/leasehold/`;
  }

  async etcd() {
    const [url, peer] = await Promise.all([freeUrl(), freeUrl()]);
    const child = this.start('etcd', [`--listen-client-urls=${url}`, `--advertise-client-urls=${url}`,
      `--listen-peer-urls=${peer}`, `--initial-advertise-peer-urls=${peer}`, `--initial-cluster=default=${peer}`]);
    await until(() => child.log.includes('ready to serve client requests'), () => child.log);
    return Object.assign(child, { url });
  }

  command(...args) {
    return execFileSync(binary('shard-manager'), args, { cwd: this.folder, env: { LEASEHOLD_MANAGER: this.grpc } }).toString();
  }

  async stop() {
    this.children.forEach((child) => child.kill('SIGKILL'));
    await Promise.all(this.children.map((child) => child.ended));
    this.proxies.forEach((server) => server.close().closeAllConnections());
    rmSync(this.folder, { recursive: true });
    await super.stop();
  }
}

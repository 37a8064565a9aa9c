// `make screenshots`: pictures of real clusters, for the README and the manual.
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { Cluster, launch, shows } from './harness.mjs';
import { Service } from './service.mjs';

const browser = await launch();
const save = (page, name) => page.screenshot({ path: `docs/images/page-${name}.png`, fullPage: true });

// Saves the page of a new cluster once `stage` has run.
async function take(name, colorScheme, stage) {
  const cluster = new Cluster(browser);
  try {
    const manager = await cluster.manager('cluster.shard_count=512', 'admin.token_file=admin', 'rebalance.load_warning=1m');
    const page = await cluster.open(manager.url, { colorScheme, viewport: { width: 1280, height: 600 } });
    await stage(cluster, page, (...words) => cluster.command(...words, '--set=admin.token_file=admin'));
    await save(page, name);
  } finally {
    await cluster.stop();
  }
}

const numbered = (count) => Array.from({ length: count }, (_, at) => `orders-${at + 1}`);

async function goodDay(cluster, page) {
  cluster.hosts(...numbered(3));
  await shows(page, '#restart', /Yes/);
  cluster.hosts('orders-4');
  await shows(page, '#processes', /Yes.*orders-4 zone-a 128/);
  cluster.flag('calls');
  await shows(page, '#processes', /(zone-\w 128 [\d,]+\/s.*){4}/);
}

async function busyDay(cluster, page, command) {
  cluster.hosts(...numbered(4));
  cluster.flag('calls');
  command('quota', 'set', 'payments', '--rate=600/min');
  command('quota', 'set', 'exports', '--concurrency=16');
  await shows(page, '#processes', /(zone-\w 128 [\d,]+\/s.*){4}/);
  await page.selectOption('select', 'load');
  cluster.flag('orders-2.preparing');
  cluster.flag('orders-3.loading');
  const [one, other] = JSON.parse(cluster.command('shards', '--json')).filter((it) => it.owner === 'orders-4' && it.shard % 12 === 5).slice(3);
  command('pin', String(one.shard), '--to=orders-2', '--for=2h', '--reason=near its data');
  command('move', String(other.shard), '--to=orders-3');
  await shows(page, 'main', /loading on \S+ for [1-9]\.\d s.*1 preparing 0 moving 1 loading/);
}

async function badDay(cluster, page) {
  const victim = cluster.hosts('orders-37');
  cluster.hosts(...numbered(50).filter((name) => name !== 'orders-37'));
  await shows(page, '#processes', /50 executors Restart the next one\? Yes/);
  const { shard } = JSON.parse(cluster.command('shards', '--json')).findLast((it) => it.owner === 'orders-37');
  await page.goto(`${page.url()}#shard=${shard}`);
  await page.reload();
  victim.kill('SIGKILL');
  await shows(page, '#sentence', /silent for [5-9]/);
}

async function objects() {
  const endings = [], service = new Service({ after: (end) => endings.push(end) }, browser);
  try {
    await service.database();
    await service.up(3);
    for (const [key, count] of Object.entries({ roadmap: 14, retro: 9, 'q3-plan': 4, sketch: 1 })) {
      const sockets = await Promise.all(Array.from({ length: count }, () => service.board(key)));
      for (const socket of sockets) {
        socket.send('a stroke');
        await once(socket, 'message');
      }
    }
    for (let at = 0; at < 40; at++) await service.call('open', `team-${at}-0`);
    service.expire();
    for (const line of [['ann', 'Do we ship on Friday?'], ['bob', 'If the tests pass.'], ['ann', 'Let us ask.']]) await service.call('say', 'lobby', ...line);
    for (const key of ['support', 'lobby']) await service.call('ask', key, 'What is left to do?');
    for (let at = 0; at < 24; at++) await service.call('record', at ? `call-${at}` : 'lobby', at > 19 ? 3600e3 : 0);
    const page = await service.tabs.open(await service.page(), { viewport: { width: 1280, height: 600 } });
    // The methods' figures cover a minute.
    for (let at = 0, end = Date.now() + 60000; Date.now() < end; at++) {
      const calls = Array.from({ length: 4 + 3 * Math.sin(at / 25) }, (_, nth) => service.call('say', `team-${at % 97}-${nth}`, `user-${at}-${nth}`, 'Hello'));
      await Promise.all([...calls, sleep(100)]);
    }
    await save(page, 'objects');
    await page.getByRole('link', { name: 'room/lobby' }).click();
    await page.emulateMedia({ colorScheme: 'dark' });
    await shows(page, 'main', /Owned by.*caused by.*topic.*Friday/);
    await save(page, 'object');
  } finally {
    for (const end of endings) await end();
  }
}

const PICTURES = {
  objects,
  good: () => take('good', 'light', goodDay),
  load: () => take('load', 'light', busyDay),
  bad: () => take('bad', 'dark', badDay),
};

try {
  for (const name of process.argv.length > 2 ? process.argv.slice(2) : Object.keys(PICTURES)) await PICTURES[name]();
} finally {
  await browser.close();
}

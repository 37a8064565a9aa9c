// `make screenshots`: pictures of real clusters, for the manual.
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
    await stage(cluster, page);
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
  } finally {
    for (const end of endings) await end();
  }
}

const PICTURES = {
  objects,
  good: () => take('good', 'light', goodDay),
};

try {
  for (const name of process.argv.length > 2 ? process.argv.slice(2) : Object.keys(PICTURES)) await PICTURES[name]();
} finally {
  await browser.close();
}

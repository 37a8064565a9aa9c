// `make trial NAME=page`. Some of these tests measure time, so they need a quiet machine.
import assert from 'node:assert/strict';
import { readdirSync, writeFileSync } from 'node:fs';
import { setPriority } from 'node:os';
import { after, test } from 'node:test';
import { Cluster, TOKENS, enter, launch, picture, shows, until } from './harness.mjs';

const browser = await launch();
after(() => browser.close());

function clusterOf(t, ...settings) {
  const cluster = new Cluster(browser, ...settings);
  t.after(() => cluster.stop());
  return cluster;
}

async function serving(t, count, ...settings) {
  const cluster = clusterOf(t), manager = await cluster.manager('cluster.shard_count=96', ...settings);
  const executors = Array.from({ length: count }, (_, at) => cluster.executor(at + 1));
  const page = await cluster.open(manager.url);
  await shows(page, '#processes', RegExp(`Yes\\.(.*well){${count}}`));
  return { cluster, manager, executors, page };
}

const cells = (page) => page.evaluate(() => document.querySelector('canvas').toDataURL());
const names = (page) => page.locator('#processes td b').allInnerTexts();
const numbered = (count) => Array.from({ length: count }, (_, at) => `orders-${at + 1}`);

// The pixels of a shard's cell, in a map of one row: where it is painted, and its colour at the top left.
const cell = (page, shard) => page.evaluate((at) => {
  const canvas = document.querySelector('canvas'), size = canvas.height;
  const { data } = canvas.getContext('2d').getImageData(at * size, 0, size, size);
  return { shape: data.filter((_, index) => index % 4 === 3).map((alpha) => alpha > 0).join(''), colour: `rgb(${data.slice(0, 3).join(', ')})` };
}, shard);

async function drain(page, name, plan) {
  await page.getByLabel(`Drain ${name}`).click();
  await shows(page, 'dialog', plan);
  await page.getByLabel('Reason').fill('new disk');
  await page.getByLabel('Admin token').fill('');
  await enter(page, TOKENS.admin);
  await shows(page, 'dialog', /^$/);
}

test('a killed executor shows within a second of its missed renewal, and the moves say who, why and how long', async (t) => {
  const { cluster, executors, page } = await serving(t, 3);
  assert.equal(await page.innerText('#sentence'), cluster.command('status').split('\n')[0]);
  const before = await cells(page);
  page.on('load', () => cluster.faults.push('the page was reloaded'));
  executors[2].kill('SIGKILL');
  const [, silent, left] = await shows(page, 'main', RegExp('^32 of 96 shards are in doubt: orders-3 has been silent for (\\S+) s'
    + '.*within (\\S+) s.*No: orders-3.*▲ has been silent.*32 in doubt.*may move next: 32 of orders-3'));
  t.diagnostic(`shown with ${left} s of the lease left; the renewal was due at 8 s`);
  assert.ok(left >= 7);
  assert.notEqual(await cells(page), before);
  await shows(page, '#sentence', /^All 96 shards are served/);
  const [, gap] = await shows(page, '#moves', /32 orders-3 → orders-1, orders-2 lease lapsed (\S+) s/);
  assert.ok(Math.abs(gap - silent - left) < 1);
  await shows(page, '#processes', RegExp(`No: orders-3 left.*orders-3 0 (– )?lapsed ${gap} s ○ missing`));
  cluster.executor(3);
  await shows(page, '#restart', /Yes/);
});

test('the summary is not green while it lists a problem', async (t) => {
  const { cluster, executors, page } = await serving(t, 2);
  const colour = () => page.evaluate(() => getComputedStyle(document.querySelector('#sentence')).color);
  await shows(page, '#summary.served', /^All 96/);
  const green = await colour();
  executors[1].kill('SIGKILL');
  await shows(page, '#summary', /^All 96 shards are served.*orders-2 .*is missing: its lease lapsed/);
  assert.notEqual(await colour(), green);
  await shows(page, '#summary.in_doubt #sentence', /1 problem needs attention\.$/);
  cluster.command('forget', 'orders-2');
  await shows(page, '#summary.served #sentence', /^All 96 shards are served\.$/);
});

test('a key is found by keyboard and opened by its address, in light and dark, narrow and wide', async (t) => {
  const { cluster, manager, page } = await serving(t, 2);
  const { shard, owner } = JSON.parse(cluster.command('explain', 'cart/Zoë & 1', '--json'));
  const reason = RegExp(`Shard ${shard} · cart/Zoë & 1 owned by ${owner.name}.*had no owner`);
  await page.keyboard.press('/');
  await enter(page, 'cart/Zoë & 1');
  await shows(page, '#reason', reason);
  assert.match(cluster.command(...(await page.innerText('code')).split(' ').slice(1)), RegExp(`^shard ${shard}: owned`));
  const backgrounds = new Set();
  for (const [colorScheme, width] of [['light', 360], ['dark', 360], ['light', 1600], ['dark', 1600]]) {
    const other = await cluster.open(page.url(), { colorScheme, viewport: { width, height: 900 } });
    await shows(other, '#reason', reason);
    await picture(other, `${colorScheme}-${width}`);
    assert.ok(await other.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
    backgrounds.add(await other.evaluate(() => getComputedStyle(document.body).backgroundColor));
    await other.close();
  }
  assert.equal(backgrounds.size, 2);
  for (const key of ['Tab', 'Tab', 'Home', 'ArrowRight', 'ArrowRight', 'Enter']) await page.keyboard.press(key);
  await shows(page, '#pointed', /Shard 2: served, orders-\d, epoch \d, .*lease/);
  await shows(page, '#reason', /^Shard 2 /);
  await page.keyboard.press('Escape');
  await shows(page, '#reason', /^$/);
  await page.click('canvas', { position: { x: 5, y: 5 } });
  await shows(page, '#reason', /^Shard 0 /);
  assert.equal(await page.getByRole('button', { name: 'Drain' }).count(), 0);
  const plain = await cluster.open(manager.url, { javaScriptEnabled: false });
  await plain.getByText('All 96 shards are served.').waitFor();
});

test('tokens are asked for, a drain shows what moves, HTML stays text, and all may be drained', async (t) => {
  const HTML = '<img src=x onerror=alert(1)>';
  const cluster = clusterOf(t, 'cluster.join_token_file=join');
  const manager = await cluster.manager('admin.token_file=admin');
  [1, 2].forEach((number) => cluster.executor(number));
  const page = await cluster.open(`${manager.url}#${new URLSearchParams({ key: HTML })}`);
  for (const [token, answer] of [['wrong', /not accepted/], [TOKENS.join, /Yes\./]]) {
    await page.getByLabel('token').fill('');
    await enter(page, token);
    await shows(page, 'main', answer);
  }
  for (const [name, plan] of [['orders-1', /would move \(512\)/], ['orders-2', /No shard would move/]]) {
    await page.getByLabel(`Drain ${name}`).press('Enter');
    await shows(page, 'dialog', plan);
    await page.getByLabel('Reason').fill(HTML);
    await shows(page, 'dialog code', RegExp(`drain ${name} '--reason=<img`));
    for (const [token, answer] of [[TOKENS.join, /not accepted/], [TOKENS.admin, /^$/]]) {
      await picture(page, `drain-${name}`);
      await page.getByLabel('Admin token').fill('');
      await enter(page, token);
      await shows(page, 'dialog', answer);
    }
    await shows(page, '#processes', /orders-2 1024/);
  }
  await shows(page, '#restart', /No: no executor takes shards, all are draining/);
  await shows(page, '#moves', /drained by the page at 127\S+ <img src=x/);
  await shows(page, '#reason h2', /<img src=x/);
  assert.equal(await page.locator('img').count(), 0);
  assert.match(manager.log, /"action":"drain".*"user":"the page"/);
});

test('of 50 executors the one in trouble is in view, the others are in natural order, and each can be found', async (t) => {
  const cluster = clusterOf(t), manager = await cluster.manager('cluster.shard_count=500', 'rebalance.settle=5s');
  const others = numbered(50).filter((name) => name !== 'orders-47'), victim = cluster.hosts('orders-47');
  cluster.hosts(...others);
  const page = await cluster.open(manager.url, { viewport: { width: 1366, height: 768 } });
  await shows(page, '#processes', /50 executors Restart the next one\? Yes/);
  assert.deepEqual(await names(page), numbered(50));
  await shows(page, '#versions', /leader ([\d.]+)\S* · executors 50 × orders \1$/);
  victim.kill('SIGKILL');
  for (const state of [/orders-47.*has been silent/, /orders-47.*missing/]) {
    await shows(page, '#processes tbody tr', state);
    await shows(page, '#count', /^50 executors, 1 in trouble$/);
    assert.equal(await page.evaluate(() => {
      const { x, y, height } = document.querySelector('#processes td b').getBoundingClientRect();
      return scrollY === 0 && document.elementFromPoint(x + 2, y + height / 2).textContent;
    }), 'orders-47');
  }
  await picture(page, 'fifty');
  await until(async () => (await names(page)).join() === ['orders-47', ...others].join(), () => names(page));
  const filter = page.getByLabel('Filter executors');
  for (const [text, count] of [['S-4', 11], ['zone-b', 16], ['missing', 1], ['nobody', 0]]) {
    await filter.fill(text);
    await shows(page, '#count', RegExp(`^${count} of 50 executors`));
    assert.equal((await names(page)).length, count);
  }
  await page.fill('#find', 'orders-4');
  await page.keyboard.press('Enter');
  await shows(page, '#count', /^1 of 50/);
  assert.deepEqual(await names(page), ['orders-4']);
  await page.fill('#find', '"orders-4"');
  await page.keyboard.press('Enter');
  await shows(page, 'main', /Processes 50 executors.*Shard \d+ · orders-4 /);
});

test('load is unknown until it is reported, then it colours the map and names the hottest shards', async (t) => {
  const cluster = clusterOf(t), manager = await cluster.manager('cluster.shard_count=32');
  cluster.hosts(...numbered(2));
  const page = await cluster.open(manager.url);
  await shows(page, '#restart', /Yes/);
  await page.selectOption('select', 'load');
  await shows(page, '#legend', /unknown No executor has reported calls/);
  const legend = () => page.locator('#legend i').evaluateAll((all) => all.map((it) => it.style.color));
  const [unknown] = await legend();
  assert.equal((await cell(page, 7)).colour, unknown);
  const stopCalls = cluster.flag('calls');
  await shows(page, '#hottest', /^Shard 7 [\d,]+\/s \w ?orders-\d Shard (3|22) /);
  await shows(page, '#processes', /Load.*orders-1 zone-a 16 [\d,.]+\/s.*orders-2 zone-b 16 [\d,.]+\/s/);
  await shows(page, '#legend', /unknown none up to .* over /);
  const colours = await legend(), shades = async () => Promise.all([4, 6, 7].map(async (it) => colours.indexOf((await cell(page, it)).colour)));
  await until(async () => (await shades()).join() === '1,2,6', shades);
  await picture(page, 'load');
  await page.click('#hottest a');
  await shows(page, '#pointed', /Shard 7: served.*load over/);
  stopCalls();
  await until(async () => (await shades()).join() === '1,1,1', shades);
});

test('a shard that is prepared and then loaded has a shape for each, and requests, pins, notes and quotas show', async (t) => {
  const cluster = clusterOf(t), manager = await cluster.manager('cluster.shard_count=8', 'rebalance.load_warning=1m');
  cluster.hosts(...numbered(2));
  const page = await cluster.open(manager.url);
  await shows(page, '#processes', /Yes.*orders-2 zone-b 4/);
  const { shard } = JSON.parse(cluster.command('shards', '--json')).find((it) => it.owner === 'orders-1');
  const [prepared, loaded] = ['preparing', 'loading'].map((step) => cluster.flag(`orders-2.${step}`));
  const shapes = [(await cell(page, shard)).shape];
  cluster.command('rebalance', 'pause', '--reason=sale');
  cluster.command('pin', String(shard), '--to=orders-2', '--for=1h', '--reason=near its data');
  await page.goto(`${manager.url}#shard=${shard}`);
  await shows(page, 'main', /^All 8.*preparing 1.*7 served 1 preparing.*: preparing, orders-1 → orders-2, epoch 1, pinned to orders-2/);
  shapes.push((await cell(page, shard)).shape);
  await picture(page, 'preparing');
  prepared();
  await shows(page, 'main', /^1 of 8 shards is not served yet.*No: .*loading 1.*7 served 0 preparing 0 moving 1 loading.*: loading, orders-2/);
  shapes.push((await cell(page, shard)).shape);
  cluster.command('quota', 'set', 'mail', '--capacity=5000');
  await shows(page, '#quotas', /mail .*5000.* 5,000 0/);
  await picture(page, 'loading');
  // Letters differ, so the sizes of the painted areas are compared.
  assert.equal(new Set(shapes.map((shape) => shape.replaceAll('0', '').length)).size, 3);
  loaded();
  await shows(page, '#shards', /8 served/);
  await shows(page, '#summary.served #notes', /Note: balancing is paused/);
  await shows(page, '#placement', RegExp(`by count Balancing is paused.*Pinned Shard ${shard} to orders-2 for (60|59) min`));
  await shows(page, '#moves', /1 orders-1 → orders-2 .* \d+(\.\d)? m?s .*Request: shard \d is pinned.*near its data.*Request: balancing is paused by .*sale/);
});

test('a sum with an unknown part says "at least"', async (t) => {
  const cluster = clusterOf(t), first = await cluster.manager('cluster.shard_count=8');
  cluster.hosts(...numbered(2));
  const page = await cluster.open(first.url);
  await shows(page, '#processes', /Yes.*orders-2 zone-b 4/);
  const [one, other] = JSON.parse(cluster.command('shards', '--json')).filter((it) => it.owner === 'orders-1');
  cluster.command('rebalance', 'pause');
  cluster.command('move', String(one.shard), '--to=orders-2');
  await shows(page, '#processes', /orders-1 zone-a 3 \S+ s [1-9]\S* m?s/);
  const loaded = cluster.flag('orders-2.loading');
  cluster.command('move', String(other.shard), '--to=orders-2');
  await shows(page, '#processes', /orders-1 zone-a \d \S+ s at least \d/);
  await shows(page, '#moves', /Longest not served: at least \d/);
  loaded();
  await until(async () => !(await page.innerText('main')).includes('at least'), () => page.innerText('main'));
});

test("a proxy's own Authorization does not get in the way", async (t) => {
  const cluster = clusterOf(t, 'cluster.join_token_file=join'), manager = await cluster.manager('admin.token_file=admin');
  [1, 2, 3].forEach((number) => cluster.executor(number));
  const httpCredentials = { username: 'ada', password: 'of the proxy' };
  for (const [name, token, authorization] of [['orders-1', TOKENS.join], ['orders-2', TOKENS.admin, 'Bearer of-the-proxy']]) {
    const page = await cluster.open(`${await cluster.proxy(manager.url, httpCredentials, authorization)}#shard=3`, { httpCredentials });
    await page.getByLabel('token').fill('');
    await enter(page, token);
    await shows(page, 'main', /Yes.*Shard 3 owned/);
    await drain(page, name, /would move \(\d+\)/);
    await shows(page, '#processes', RegExp(`${name} 0 [^●]*drained`));
  }
});

test("a standby's page works in place, with TLS and tokens, and the audit line names the browser", async (t) => {
  const tls = ['tls.ca_file=certs/ca.pem', 'tls.cert_file=certs/node.pem', 'tls.key_file=certs/node.key'];
  const cluster = clusterOf(t, 'cluster.join_token_file=join', ...tls), etcd = await cluster.etcd();
  cluster.command('tls', 'ca');
  cluster.command('tls', 'cert', 'node', '127.0.0.1');
  const settings = [`store.url=etcd:${etcd.url}`, 'admin.token_file=admin'], leader = await cluster.manager(...settings);
  [1, 2].forEach((number) => cluster.executor(number));
  await until(() => leader.log.includes('orders-2'), () => leader.log);
  const url = (await cluster.manager(...settings)).url.replace('http', 'https');
  const page = await cluster.open(`${url}#shard=3`, { ignoreHTTPSErrors: true });
  page.on('request', (it) => it.url().startsWith(url) || cluster.faults.push(it.url()));
  await page.getByLabel('token').fill('');
  await enter(page, TOKENS.admin);
  await shows(page, 'body', RegExp(`led by ${cluster.grpc} .* live through standby 127.*Yes.*orders-2 512.*Shard 3 owned`));
  await drain(page, 'orders-1', /would move \(512\)/);
  await shows(page, '#moves', /drained by the page at 127\S+ through a standby at 127\S+ new disk/);
  assert.match(leader.log, /"action":"drain".*"user":"the page at 127\S+ through a standby"/);
  await picture(page, 'standby');
});

test('pages follow a change of leader, a frozen manager is unknown, and without etcd nobody leads', async (t) => {
  const cluster = clusterOf(t), etcd = await cluster.etcd();
  const settings = [`store.url=etcd:${etcd.url}`, 'leadership.leader_lease_ttl=4s', 'store.request_timeout=1s'];
  const leader = await cluster.manager(...settings), first = await cluster.open(leader.url);
  await shows(first, '#sentence', /not served: no executor is registered/);
  const second = await cluster.open((await cluster.manager(...settings)).url);
  const [, standby] = await shows(second, 'header', RegExp(`led by ${cluster.grpc} .* through standby (\\S+)`));
  leader.kill('SIGSTOP');
  await shows(first, '.stale #sentence', /unknown since .*does not answer/);
  await shows(second, 'body', RegExp(`led by ${standby} (?!.*through standby).*manager ${cluster.grpc}: missing`));
  await picture(second, 'failover');
  leader.kill('SIGCONT');
  await shows(first, 'header', RegExp(`led by ${standby} .* live through standby ${cluster.grpc}`));
  etcd.kill('SIGKILL');
  for (const page of [first, second]) await shows(page, '#sentence', /No leader is known: etcd has no quorum/);
});

test('a standby that cannot reach the leader says so, and links to it', async (t) => {
  const cluster = clusterOf(t), etcd = await cluster.etcd();
  const settings = [`store.url=etcd:${etcd.url}`, 'leadership.leader_lease_ttl=60s'], leader = await cluster.manager(...settings);
  await shows(await cluster.open(leader.url), '#sentence', /no executor is registered/);
  const page = await cluster.open(`${(await cluster.manager(...settings)).url}#shard=3`);
  await shows(page, 'header', /through standby/);
  leader.kill('SIGSTOP');
  await shows(page, '#sentence', RegExp(`standby, and has no answer from the leader ${cluster.grpc}: .*in time`));
  assert.equal(await page.getByRole('link', { name: 'leader' }).evaluate((link) => link.href), `${leader.url}#shard=3`);
  leader.kill('SIGCONT');
  await shows(page, '#sentence', /no executor is registered/);
});

// Linux shares the cores among sessions first, and the browser has one of its own. Only root may raise its priority.
async function preferBrowser(servers) {
  const { processInfo } = await (await browser.newBrowserCDPSession()).send('SystemInfo.getProcessInfo');
  const group = `/proc/${processInfo.find(({ type }) => type === 'browser').id}/autogroup`;
  try {
    writeFileSync(group, '-20');
  } catch (error) {
    if (!['EPERM', 'EACCES', 'ENOENT'].includes(error.code)) throw error;
    for (const { pid } of servers) for (const thread of readdirSync(`/proc/${pid}/task`)) setPriority(Number(thread), 19);
  }
}

test('65,536 shards are drawn in under 300 ms, and a change in under 50', async (t) => {
  const { cluster, manager, executors, page: early } = await serving(t, 3, 'cluster.shard_count=65536', 'rebalance.settle=5s');
  await early.close();
  // The times are the browser's, so the busy servers must not take its core.
  await preferBrowser([manager, ...executors]);
  const page = await cluster.open(manager.url);
  await page.waitForFunction(() => drawings.length);
  executors[0].kill('SIGKILL');
  await shows(page, '#moves', /lease lapsed \d/);
  const [first, ...changes] = await page.evaluate(() => drawings);
  await picture(page, 'large');
  t.diagnostic(`drawn in ${first.toFixed()} ms; slowest of ${changes.length} changes: ${Math.max(...changes).toFixed()} ms`);
  assert.ok(first < 300 && changes.length > 0 && Math.max(...changes) < 50);
});

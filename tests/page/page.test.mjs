// `make test-page`. Some of these tests measure time, so they need a quiet machine.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Cluster, TOKENS, launch, shows } from './harness.mjs';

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

async function enter(page, text) {
  await page.keyboard.insertText(text);
  await page.keyboard.press('Enter');
}

const cells = (page) => page.evaluate(() => document.querySelector('canvas').toDataURL());
const picture = (page, name) => page.screenshot({ path: `target/page/${name}.png`, fullPage: true });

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
  await shows(page, '#summary.served', /^All 96 shards are served/);
  const [, gap] = await shows(page, '#moves', /32 orders-3 → orders-1, orders-2 lease lapsed (\S+) s/);
  assert.ok(Math.abs(gap - silent - left) < 1);
  await shows(page, '#processes', RegExp(`No: orders-3 left.*orders-3 0 lapsed ${gap} s ○ missing`));
  cluster.executor(3);
  await shows(page, '#restart', /Yes/);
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
  await shows(page, '#pointed', /Shard 2: served, orders-\d, epoch \d, lease/);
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

test('a standby links to the leader, a frozen manager is unknown, and without etcd nobody leads', async (t) => {
  const cluster = clusterOf(t), etcd = await cluster.etcd();
  const settings = [`store.url=etcd:${etcd.url}`, 'leadership.leader_lease_ttl=4s', 'store.request_timeout=1s'];
  const leader = await cluster.manager(...settings), first = await cluster.open(leader.url);
  await shows(first, '#sentence', /not served: no executor is registered/);
  const second = await cluster.open(`${(await cluster.manager(...settings)).url}#shard=3`);
  await shows(second, '#sentence', RegExp(`standby: ${cluster.grpc} leads`));
  assert.equal(await second.getByRole('link').evaluate((link) => link.href), `${leader.url}#shard=3`);
  leader.kill('SIGSTOP');
  await shows(first, '.stale #sentence', /unknown since .*does not answer/);
  await shows(second, '#processes', RegExp(`manager ${cluster.grpc}: missing`));
  await picture(second, 'failover');
  leader.kill('SIGCONT');
  await shows(first, '#sentence', /standby/);
  etcd.kill('SIGKILL');
  await shows(second, '#sentence', /No leader is known: etcd has no quorum/);
});

test('65,536 shards are drawn in under 300 ms, and a change in under 50', async (t) => {
  const { cluster, manager, executors, page: early } = await serving(t, 3, 'cluster.shard_count=65536', 'rebalance.settle=5s');
  await early.close();
  const page = await cluster.open(manager.url);
  await page.waitForFunction(() => drawings.length);
  executors[0].kill('SIGKILL');
  await shows(page, '#moves', /lease lapsed \d/);
  const [first, ...changes] = await page.evaluate(() => drawings);
  await picture(page, 'large');
  t.diagnostic(`drawn in ${first.toFixed()} ms; slowest of ${changes.length} changes: ${Math.max(...changes).toFixed()} ms`);
  assert.ok(first < 300 && changes.length > 0 && Math.max(...changes) < 50);
});

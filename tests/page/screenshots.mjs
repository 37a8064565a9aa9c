// `make screenshots`: the good day and the bad day of a real cluster, for the README and the manual.
import { Cluster, launch, shows } from './harness.mjs';

const browser = await launch(), cluster = new Cluster(browser);
try {
  const manager = await cluster.manager('cluster.shard_count=512', 'admin.token_file=admin');
  const start = (number) => cluster.executor(number, `executor.zone=zone-${'cab'[number % 3]}`);
  const executors = [1, 2, 3].map(start);
  const page = await cluster.open(manager.url, { viewport: { width: 1280, height: 600 } });
  const save = (name) => page.screenshot({ path: `docs/images/${name}.png`, fullPage: true });
  await shows(page, '#restart', /Yes/);
  start(4);
  await shows(page, '#processes', /Yes.*orders-4 zone-a 128/);
  executors[1].kill('SIGTERM');
  await executors[1].ended;
  start(2);
  await shows(page, 'main', /Yes.*orders-2 zone-b 128.*→ orders-2 rebalanced \d/);
  await save('page-good');

  const { shard } = JSON.parse(cluster.command('shards', '--json')).findLast((it) => it.owner === 'orders-3');
  await page.emulateMedia({ colorScheme: 'dark' });
  await page.goto(`${manager.url}#shard=${shard}`);
  executors[2].kill('SIGKILL');
  await shows(page, '#sentence', /silent for [5-9]/);
  await save('page-bad');
} finally {
  await cluster.stop().finally(() => browser.close());
}

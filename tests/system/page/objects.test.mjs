// `make trial NAME=page`: the views of objects. tests/system/up/test_page.py has what needs no browser.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer as createHttpServer } from 'node:http';
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import { after, test } from 'node:test';
import { enter, launch, picture, shows, until } from './harness.mjs';
import { Service } from './service.mjs';

const browser = await launch();
after(() => browser.close());

const CAUSE = 'TypeError: fetch failed,? caused by: certificate has expired';
const HTML = '<img src=x onerror=alert(1)> & "a/b" #1';

async function units(t, count) {
  const service = new Service(t, browser);
  await service.database();
  await service.up(count);
  return service;
}

async function find(page, text) {
  await page.fill('#find', text);
  await page.keyboard.press('Enter');
}

async function change(page, name) {
  await page.getByRole('button', { name }).first().click();
  await page.click('dialog .main');
  await shows(page, 'dialog', /^$/);
}

// Presses Tab until the focus is on this text, and then Enter.
async function tabTo(page, text) {
  const focused = () => page.evaluate(() => document.activeElement.innerText.trim());
  await until(async () => (await page.keyboard.press('Tab'), await focused()) === text, () => `Tab does not reach ${text}`);
  await page.keyboard.press('Enter');
}

async function listening(t, server) {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  return `http://127.0.0.1:${server.address().port}`;
}

test("two clicks lead to a failed task's cause after its unit was replaced, a retry succeeds, and it shows without units", async (t) => {
  const service = await units(t, 3), mend = service.expire(), link = await service.page();
  await service.call('ask', 'lobby', 'why?');
  const failed = await service.until('the failure', () => service.report('objects', 'show', 'room', 'lobby').tasks.items.find((it) => it.state === 'failed'));
  const gone = service.units.find((it) => it.name === failed.evidence.process);
  await service.down([gone]);
  await service.up(1);
  const page = await service.tabs.open(link);
  await shows(page, '#sentence', /^1 task has failed\.$/);
  await page.click('#failures a');
  await shows(page, '#tasks', RegExp(`failed think “answer”.*Attempt 2 failed at [\\d:]+ on ${gone.name} ${CAUSE}`));
  await page.getByText('Traceback').click();
  await shows(page, '#tasks pre', /at connect .*app\.mjs/);
  const address = page.url();
  assert.match(address, /#objects&kind=room&key=lobby$/);

  await page.getByRole('link', { name: 'Cluster' }).click();
  await shows(page, '#processes', /3 executors/);
  await page.getByRole('link', { name: 'Open the object' }).click();
  assert.equal(page.url(), address);
  mend();
  await change(page, 'Retry the task think');
  await shows(page, 'main', /Tasks none.*"answer": "an answer to: why\?"/);

  await page.getByRole('link', { name: 'Shard' }).click();
  await shows(page, '#reason', /^Shard \d+ owned/);
  await page.getByLabel(`Drain ${service.units[0].name}`).click();
  await shows(page, 'dialog', /would move \(8\)/);
  await enter(page, 'new disk');
  await shows(page, '#moves', /drained by the page of ada .*new disk/);

  await service.down();
  await shows(page, '#sentence', /unknown: no unit of chat runs/);
  for (const tab of [page, await service.tabs.open(await service.page())]) {
    await tab.getByRole('link', { name: 'Objects' }).click();
    await shows(tab, 'main', /No manager answers.*room 1 Methods ▲ Unknown.*No task runs/);
    await find(tab, 'room/lobby');
    await shows(tab, 'main', /Its owner is unknown.*an answer to: why\?/);
  }
  await page.getByRole('button', { name: 'Delete' }).click();
  await page.click('dialog .main');
  await shows(page, 'dialog [role=alert]', /no unit of chat runs/);
});

test('a rejected message is listed as no failure, and can be retried and dropped', async (t) => {
  const service = await units(t, 1), link = await service.page();
  await service.call('greet', 'lobby', 'ann');
  await service.call('greet', 'lobby', 'bob');
  const page = await service.tabs.open(link);
  await shows(page, '#kept', /user\/ann welcome room\/lobby .* the user has said nothing yet/);
  assert.equal(await page.locator('#failures').count(), 0);

  await service.call('say', 'lobby', 'ann', 'hi');
  await find(page, 'user/ann');
  await shows(page, 'main', /"points": 1/);
  await change(page, 'Retry the kept message welcome');
  await shows(page, 'main', /"welcomed": "lobby"/);

  await find(page, 'room/lobby');
  await shows(page, '#kept', /^Kept messages 1 welcome from room\/lobby to user\/bob/);
  await change(page, 'Drop the kept message welcome');
  assert.deepEqual(service.report('objects', 'list', '--kept').messages, []);
});

// Each returns a service and the link of its page.
const BACK_ENDS = {
  async PostgreSQL(t) {
    const service = await units(t, 1);
    return [service, await service.page()];
  },
  async partitions(t) {
    const service = await units(t, 1);
    await service.down();
    service.command('objects', 'distribute', '--without-citus', '--partitions=4');
    await service.up(1);
    return [service, await service.page()];
  },
  async 'SQLite under dev'(t) {
    const service = new Service(t, browser);
    return [service, await service.develop()];
  },
};

const ON_EACH = {
  async 'an empty service says so, and then shows its kinds, methods and pages of keys'(service, page) {
    await shows(page, 'main', /No task, message or timer is failing.*No object is stored.*No method has run.*No task runs/);
    await picture(page, 'objects-empty');
    await Promise.all(Array.from({ length: 60 }, (_, at) => service.call('say', `room-${at + 10}`, 'ann', 'hi')));
    for (let count = 0; count < 20; count++) await assert.rejects(service.call('say', 'room-10', 'ann', ''));
    await shows(page, 'main', /room 60 user 1 .*room\.say [\d.]*[1-9]\d*\/s 60 0 20 [\d.]+ m?s [\d.]+ m?s 80 /);
    await page.click('#kinds a');
    await shows(page, '#keys', /Alarm room-10 1 .* room-59 [^-]*Next page/);
    await page.getByText('Next page').click();
    await shows(page, '#keys', /Alarm room-60 .* room-69 [^-]*First page$/);
    await page.getByLabel('Keys that begin with').pressSequentially('room-2');
    await page.reload();
    await shows(page, '#keys', /Alarm room-20 .* room-29 [^-]*$/);
  },

  async 'markup stays text, and an object is deleted by keyboard, but not before the question is answered'(service, page) {
    for (let count = 0; count < 12; count++) await service.call('say', HTML, HTML, HTML);
    await page.keyboard.press('/');
    await enter(page, 'room');
    await tabTo(page, HTML);
    await shows(page, 'main', /room \/ <img src=x.*#1 .*scheduled tidy “expiry”.*log, 12 entries, [\d.]+ \w+ the last 10 Show more 3 .*"text":"<img.*map, 1 entry, \d+ bytes <img/);
    await tabTo(page, 'Show more');
    await shows(page, '#entries', /12 entries, [\d.]+ \w+ 1 /);
    await tabTo(page, 'Delete');
    await shows(page, 'dialog', /^Delete room\/<img.*objects delete room '<img/);
    assert.equal(await page.locator('img').count(), 0);
    await page.keyboard.press('Enter');
    await shows(page, 'dialog', /^$/);
    await page.reload();
    await shows(page, '#state', /"lines": 12/);
    await tabTo(page, 'Delete');
    await shows(page, 'dialog', /^Delete/);
    await tabTo(page, 'Delete');
    await shows(page, 'body', /Timers none State No state is stored.*Logs and maps none Done: room "<img.* is deleted/);
  },

  async 'a state of 4 MiB is folded, bytes are shown as such, and outputs are no maps'(service, page) {
    await service.call('fill', 'large', 4 << 20);
    await find(page, 'room/large');
    await shows(page, '#state', /^State JSON, 4 MiB, of which this is the start Show all "word word .{0,20000}…$/);
    await page.getByText('Show all').click();
    await page.waitForFunction(() => document.querySelector('#state pre').textContent.length === 4 << 20);
    assert.ok(await page.evaluate(() => document.querySelector('#state pre').textContent.endsWith('the end"')));
    await service.call('write', 'logo', '89504e4700ff3c623e');
    await find(page, 'file/logo');
    await shows(page, 'main', /binary, 9 bytes 000000 8950 4e47 00ff 3c62 3e \.PNG\.\.<b> .*1 binary 89504e4700ff3c62… 9 bytes/);
    await service.call('listen', 'room-10');
    await find(page, 'room/room-10');
    await shows(page, '#state', /streamed/);
    await page.reload();
    await shows(page, '#outputs', /^Outputs of tasks 1 succeeded stream 1 item, kept until .* word$/);
    await shows(page, '#entries', /^Logs and maps 2 chat [^#]*$/);
  },

  async 'tasks are counted and listed by their state, and are retried, restarted and dropped'(service, page) {
    const mend = service.expire();
    for (const key of ['a', 'b', 'c']) await Promise.all([service.call('ask', key, 'why?'), service.call('record', 'studio', 0)]);
    await Promise.all([service.call('record', 'studio', 3600e3), service.call('invite', 'a', 'bob'), service.call('remind', 'eve')]);
    await shows(page, '#tasks', /room\.think 0 0 0 0 3 .*room\.transcribe 2 1, the oldest for [\d.]+ m?s 1 0 0/);
    await shows(page, '#failures', RegExp(`room/a mail ▲ failing \\S+ ${CAUSE}.*for user\\.mail: 1`));
    await find(page, 'user/eve');
    await shows(page, '#alarm', RegExp(`failing next attempt.*${CAUSE}`));
    await change(page, 'Drop the alarm');
    await shows(page, '#alarm', /^$/);
    await find(page, 'room/a');
    await change(page, 'Drop the message mail');
    await change(page, 'Delete');
    await find(page, '');
    await shows(page, '#sentence', /^2 tasks have failed\.$/);
    await page.click('#tasks a.served');
    await shows(page, 'main', /Running 2 Waiting 1 Scheduled 1 .*(room\/studio transcribe ● running on \S+ since \S+ attempt 1 ?){2}$/);
    await page.click('#listed a');
    await change(page, 'Restart');
    await shows(page, '#tasks', /running transcribe on \S+ since \S+ attempt 2/);
    await find(page, '');
    mend();
    await change(page, 'Retry all tasks room.think');
    await find(page, 'room/c');
    await shows(page, '#state', /an answer to/);
    await find(page, '');
    await shows(page, '#tasks', /Failed room\.transcribe/);
    service.expire();
    await service.call('ask', 'd', 'why?');
    await change(page, 'Drop failed tasks room.think');
    await shows(page, 'body', /The task room\.think failed 4 of 6 times in the last 10 minutes.*dropped: 1/);
  },
};

for (const [name, start] of Object.entries(BACK_ENDS)) {
  test(`on ${name}`, async (t) => {
    const [service, link] = await start(t);
    for (const [what, check] of Object.entries(ON_EACH)) {
      const page = await service.tabs.open(link);
      await t.test(what, () => check(service, page));
      await page.close();
    }
  });
}

test('green means that work succeeds', async (t) => {
  const service = await units(t, 2), link = await service.page();
  const times = (count, call) => Promise.all(Array.from({ length: count }, (_, at) => call(`key-${at}`)));
  const isGreen = (page) => page.locator('#summary.served').waitFor();
  const check = (what, steps) => t.test(what, async () => {
    const page = await service.tabs.open(link);
    await steps(page).finally(() => page.close());
  });

  await check('a service whose methods reject most calls stays green', async (page) => {
    await times(20, (key) => assert.rejects(service.call('enter', key, 'guess'), /the password is wrong/));
    await service.call('enter', 'lobby', 'secret');
    await shows(page, '#methods', /room\.enter \S+ 1 20 0 /);
    await isGreen(page);
  });

  await check('a failing method reaches the headline with its fifth end, and one click leads to its error, as text', async (page) => {
    await times(4, (key) => assert.rejects(service.call('fail', key, 'an earlier error')));
    await shows(page, '#methods', /room\.fail \S+ 0 0 4 /);
    await isGreen(page);

    await assert.rejects(service.call('fail', 'lobby', HTML));
    await shows(page, '#summary.in_doubt #sentence', /^Calls of room\.fail failed 5 of 5 times in the last 10 minutes\.$/);
    await page.click('#sentence a');
    await shows(page, '#errors', /room\/lobby The call failed at [\d:]+ on \S+ RangeError: <img src=x onerror=alert\(1\)> & "a\/b" #1 room\/key-\d .*an earlier error/);
    assert.equal(await page.locator('img').count(), 0);
  });

  // These tasks fail while no page is open. Each has a try that is repeated.
  const mend = service.expire();
  await times(6, (key) => service.call('sumUp', key, 25));
  await service.until('each onFailure', async () => (await times(6, (key) => service.report('objects', 'show', 'room', key).state?.value.answer)).every(Boolean));

  await check('a task with onFailure is in the headline, one click from its error and two from its output', async (page) => {
    await shows(page, '#sentence', /^The task room\.summarise failed 6 of 6 times in the last 10 minutes\. Calls of room\.fail/);
    await shows(page, '#ended', /room\.summarise 0 0 6$/);
    await picture(page, 'objects-failing');
    await page.getByRole('link', { name: 'room.summarise', exact: true }).click();
    await shows(page, '#errors', RegExp(`^Last errors room/key-\\d Attempt 2 failed at [\\d:]+ on \\S+ ${CAUSE}`));
    await page.getByText('Traceback').first().click();
    await shows(page, '#errors pre', /at connect .*app\.mjs/);
    await picture(page, 'objects-errors');

    await page.click('#errors a');
    await shows(page, '#outputs', /failed summarise 25 items in attempt 2, kept until .* … <b>6 <b>7 .*<b>25 TypeError: fetch failed/);
    await picture(page, 'objects-output');
  });

  await check('a task leaves the headline once half of its ends succeed, and its errors stay one click away', async (page) => {
    mend();
    await times(6, (key) => service.call('sumUp', key, 1));
    await shows(page, '#ended', /room\.summarise 6 0 6$/);
    await shows(page, '#sentence', /^Calls of room\.fail [^.]*\.$/);
    await page.click('#ended a');
    await shows(page, '#errors', RegExp(CAUSE));
  });
});

test('green means that blocks and live objects succeed too', async (t) => {
  const service = await units(t, 2), page = await service.tabs.open(await service.page());
  const times = (count, call) => Promise.all(Array.from({ length: count }, (_, at) => call(at)));

  await t.test('blocks that answer 404 stay green, and the instances and the largest rooms are listed', async () => {
    await times(20, (at) => assert.rejects(service.call('open', `key-${at}`, 404), /no such line/));
    await times(6, (at) => service.board(['hall', 'hall', 'hall', 'plan', 'plan', 'desk'][at]));
    await shows(page, '#blocks', /room\.open 0 20 0$/);
    await shows(page, '#instances', /board 3 6$/);
    await shows(page, '#largest', /board\/hall 3 board\/plan 2 board\/desk 1$/);
    await page.locator('#summary.served').waitFor();
  });

  service.expire();

  await t.test('a room whose saves fail is in the headline, two clicks from the traceback of its error', async () => {
    await times(5, async (at) => {
      const socket = await service.board(at ? `sketch-${at}` : 'plan');
      socket.send('a stroke');
      assert.equal((await once(socket, 'close'))[0], 4422);
    });
    await shows(page, '#summary.in_doubt #sentence', /^The live step board\.save failed 5 of 5 times in the last 10 minutes\.$/);
    await shows(page, '#live', /board\.save 0 0 5/);
    await picture(page, 'objects-live');
    await page.click('#sentence a');
    await shows(page, '#errors', RegExp(`board/plan The step failed at [\\d:]+ on \\S+ ${CAUSE}`));
    await page.getByText('Traceback').first().click();
    await shows(page, '#errors pre', /at connect .*app\.mjs/);
  });

  await t.test("that room's view has its connections, and why its last instance ended", async () => {
    await service.board('plan');
    await page.getByRole('link', { name: 'board/plan' }).click();
    await shows(page, '#instance', /In memory, with 1 connection The last instance ended at [\d:]+: its save failed TypeError: fetch failed/);
    await picture(page, 'objects-instance');
    await page.click('#instance a');
    await shows(page, '#errors', RegExp(CAUSE));
  });

  await t.test('blocks that mostly fail are in the headline', async () => {
    await times(21, (at) => assert.rejects(service.call('open', `key-${at}`), /fetch failed/));
    await page.getByRole('link', { name: 'Objects' }).first().click();
    await shows(page, '#sentence', /^Blocks of room\.open failed 21 of 41 times/);
    await page.click('#sentence a');
    await shows(page, '#errors', RegExp(`room/key-\\d+ The block failed at [\\d:]+ on \\S+ ${CAUSE}`));
  });
});

test('with one unit', async (t) => {
  const service = await units(t, 1), link = await service.page(), { origin, port, hash } = new URL(link);
  const lobby = link.replace('objects', 'objects&kind=room&key=lobby');
  const check = (what, url, steps) => t.test(what, async () => {
    const page = await service.tabs.open(url);
    await steps(page).finally(() => page.close());
  });
  service.expire();
  await Promise.all([service.call('ask', 'lobby', 'why?'), service.call('say', 'lobby', 'ann', 'long'.repeat(500)), service.call('ask', 'k'.repeat(1024), '')]);

  await check('without the link nothing is shown, and with it the same tab logs in', `${origin}/#objects`, async (page) => {
    await shows(page, 'main', /^You are not logged in Open the link that shard-manager page/);
    await page.goto(link);
    await page.getByRole('link', { name: 'room/lobby' }).waitFor();
    assert.deepEqual(await page.context().cookies(), []);
  });

  await check("a manager's own page names the command, and shows no object to the admin token", service.units[0].page, async (page) => {
    await shows(page, 'main', /needs a token.*shard-manager page.*shard-manager tokens/);
    await picture(page, 'token');
    await page.getByLabel('token').fill('');
    await enter(page, service.report('tokens').admin);
    await page.getByRole('link', { name: 'Open the object' }).first().click();
    await shows(page, 'main', /^Objects are shown by a command.*shard-manager page --name/);
  });

  const foreign = await listening(t, createHttpServer((_, response) => response.end('another site')));
  await check('another site can neither read nor change, even with the secret', link, async (page) => {
    await page.goto(foreign);
    const answers = await page.evaluate(([url, secret]) => Promise.all([
      fetch(`${url}/kinds`, { headers: { 'leasehold-login': secret } }),
      ...['cors', 'no-cors'].map((mode) => fetch(`${url}/change?verb=delete&kind=room&key=lobby`, { method: 'POST', mode, headers: { 'leasehold-login': secret } })),
    ].map((answer) => answer.then((it) => it.ok, () => false))), [`${origin}/v1/objects`, hash.split('=')[1]]);
    assert.deepEqual(answers, [false, false, false]);
    assert.ok(service.report('objects', 'show', 'room', 'lobby').version > 0);
  });

  const forwarded = await listening(t, createServer((socket) => pipeline(socket, connect(port, '127.0.0.1'), socket, () => socket.destroy())));
  await check('it reads and changes through another local port', lobby.replace(origin, forwarded), async (page) => {
    await change(page, 'Drop the timer tidy');
    await shows(page, '#timers', /none/);
  });

  await check('--read-only offers no change', await service.page('--read-only'), async (page) => {
    for (const [text, next] of [[/2 tasks have failed.*room\/lobby/, 'room/lobby'], [/failed think.*"topic"/, 'Cluster'], [/1 executor.*Read-only/, 'Objects']]) {
      await shows(page, 'main', text);
      assert.equal(await page.getByRole('button').count(), 0);
      await page.getByRole('link', { name: next }).click();
    }
  });

  await check('numbers keep every digit', lobby, async (page) => {
    service.sql(`INSERT INTO leasehold_objects.objects VALUES ('chat', 'user', 'rich', 0, 1, '{"b":12345678901234567891,"1":0.10000000000000000001}')`);
    await find(page, 'user/rich');
    await shows(page, '#state pre', /^\{ "b": 12345678901234567891, "1": 0\.10000000000000000001 \}$/);
  });

  await check('a slow query leaves the other parts', link, async (page) => {
    const [program, ...flags] = service.psql(), session = service.start(program, flags);
    session.stdin.write('BEGIN; LOCK leasehold_objects.stored_entries;\n');
    await service.until('the lock', () => session.log.includes('LOCK TABLE'));
    await find(page, 'room/lobby');
    await shows(page, 'main', /failed think.*"topic".*Logs and maps ▲ Unknown: .*canceling statement/);
    session.stdin.end();
    await shows(page, '#entries', /^Logs and maps 2 chat/);
  });

  await check('no view is wider than a phone', link, async (page) => {
    await page.setViewportSize({ width: 360, height: 800 });
    for (const view of ['', '&kind=room', '&kind=room&task=think', '&kind=room&key=lobby', `&kind=room&key=${'k'.repeat(1024)}`]) {
      await page.goto(`${origin}/#objects${view}`);
      await page.reload();
      await shows(page, 'main', /^(?!.*Loading).*(kkk|longlong)/);
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), view);
    }
  });
});

test('the page says what is so', async (t) => {
  const service = await units(t, 1), link = await service.page();
  const check = (what, steps) => t.test(what, async () => {
    const page = await service.tabs.open(link);
    await steps(page).finally(() => page.close());
  });
  const statusSays = (pattern) => service.until(`${pattern} in status`, () => pattern.test(service.status()));
  const statusLacks = (pattern) => service.until(`no ${pattern} in status`, () => !pattern.test(service.status()));

  await check('a task with 20 tries is amber while its next attempt runs, in status too, until it succeeds', async (page) => {
    const endAttempt = (number) => writeFileSync(join(service.folder, `attempt-${number}`), '');
    const task = () => service.report('objects', 'show', 'room', 'patient').tasks.items[0];
    const mend = service.expire();
    await service.call('persist', 'patient');
    endAttempt(1);
    await service.until('the second attempt', () => task().attempt === 2);
    mend();

    await page.reload();
    await shows(page, '#tasks', /room\.insist 1 0 0 1 0/);
    await shows(page, '#summary.in_doubt #sentence', /^1 task is failing\.$/);
    await statusSays(/task failing: room "patient".*insist, attempt 1: TypeError/);
    assert.match(service.command('objects', 'show', 'room', 'patient'), /insist, running on .*; failing/);
    await page.click('#failures a');
    await shows(page, '#tasks', /failing ● running insist on \S+ since \S+ attempt 2/);
    await picture(page, 'objects-running-again');

    endAttempt(2);
    await find(page, '');
    await page.locator('#summary.served').waitFor();
    await statusLacks(/task failing/);
  });

  await check('a document of 600 kB shows its size, and that of each log and map', async (page) => {
    const socket = await service.connect('note', 'thesis');
    socket.send(Buffer.alloc(600e3));
    await once(socket, 'message');
    await find(page, 'note/thesis');
    // Updates are stored in base64.
    await shows(page, '#facts', /Stores 781 KiB/);
    await shows(page, '#entries', /leasehold\.updates log, 2 entries, 781 KiB/);
    await picture(page, 'objects-document');
    assert.match(service.command('objects', 'show', 'note', 'thesis'), /size +800\d{3} bytes.*updates \(2\), 800\d{3} bytes/s);
  });

  await check('the size of a long map is that of its first 10,000 entries, and says so', async (page) => {
    await service.call('say', 'crowd', 'ann', 'hi');
    service.sql(`SET search_path = leasehold_objects; INSERT INTO stored_entries
      SELECT life, 1, 2, 'votes', 'm' || n, '10' FROM lives, generate_series(1, 30000) n WHERE key = 'crowd'`);
    await find(page, 'room/crowd');
    await shows(page, 'main', /Stores over 20 KiB.*members map, 1 entry, 14 bytes.*votes map, 30,000 entries, over 20 KiB/);
    assert.match(service.command('objects', 'show', 'room', 'crowd'), /map votes \(30000, the first 10\), over 20000 bytes/);
  });

  await check('a message that is stopped for crashes says so, has no next attempt, and runs when it is retried', async (page) => {
    const mend = service.expire();
    await service.call('invite', 'host', 'guest');
    await statusSays(/message failing/);
    // tests/system/objects/test_messages.py gets these marks by real crashes.
    await service.until('the refusal', () => service.sql(
      `UPDATE leasehold_objects.messages SET marks = 4 WHERE key = 'host' RETURNING error`).includes('keeps ending processes'));
    mend();

    await shows(page, '#summary.in_doubt #sentence', /^1 message or timer is stopped\.$/);
    await page.click('#failures a');
    await shows(page, '#messages', /✕ stopped mail to user\/guest until it is retried/);
    await picture(page, 'objects-stopped');
    await statusSays(/mail of user "guest", stopped/);
    assert.match(service.command('objects', 'show', 'room', 'host'), /mail of user guest, sent [^;]*; stopped until it is retried\n/);
    assert.equal(service.sql(`SELECT extract(year FROM retry_at) FROM leasehold_objects.messages WHERE key = 'host'`), '9999');

    await change(page, 'Retry the message mail');
    await shows(page, '#messages', /none/);
    await statusLacks(/message failing/);
  });

  await check("account/alice in the Cluster view's box leads to Alice's shard", async (page) => {
    const { shard } = service.report('explain', 'alice');
    assert.notEqual(service.report('explain', 'account/alice').shard, shard);
    await page.getByRole('link', { name: 'Cluster', exact: true }).click();
    await shows(page, '#processes', /1 executor/);
    await find(page, 'account/alice');
    await shows(page, '#hint', RegExp(`The object account/alice is placed by its key alone: Shard ${shard}, owned by ${service.units[0].name}`));
    await picture(page, 'hint');
    await page.locator('#hint').getByRole('link', { name: 'Shard' }).click();
    await shows(page, '#reason', RegExp(`^Shard ${shard} owned`));
    assert.match(service.command('explain', 'account/alice'), RegExp(`the object account/alice is on shard ${shard}\n`));
  });

  await check('after "Show all", a state that changes shows its age, and one click shows the new one', async (page) => {
    const hasLength = (length) => page.waitForFunction((it) => document.querySelector('#state pre').textContent.length === it, length);
    await service.call('fill', 'large', 50000);
    await find(page, 'room/large');
    await page.getByText('Show all').click();
    await hasLength(50000);
    await service.call('fill', 'large', 60000);
    await shows(page, 'main', /Version 2 .*State JSON, 49 KiB ▲ as of [\d:]+, and changed since/);
    await picture(page, 'objects-outdated');
    await page.getByRole('button', { name: 'Refresh' }).click();
    await hasLength(60000);
    await shows(page, '#state', /^State JSON, 59 KiB as of [\d:]+ Fold/);
  });

  await check('the dialog that drops one of three timers names it, and each dialog closes on Back', async (page) => {
    for (const name of [['lunch'], ['tea'], []]) await service.call('plan', 'diary', ...name);
    await find(page, 'room/other');
    await find(page, 'room/diary');
    await shows(page, '#timers', /^Timers 3/);
    const titles = [/^Drop the timer tidy “lunch” of room\/diary\?/, /“tea” of/, /^Drop the timer tidy with the id \d+ of room\/diary\? Scheduled, due/];
    for (const [at, title] of titles.entries()) {
      await page.keyboard.press('Escape');
      await page.locator('#timers button').nth(at).click();
      await shows(page, 'dialog', title);
    }
    await picture(page, 'objects-dialog');
    await page.goBack();
    await shows(page, 'dialog', /^$/);
    await shows(page, '.trail', /other$/);

    await page.getByRole('link', { name: 'Cluster', exact: true }).click();
    await page.click('canvas', { position: { x: 5, y: 5 } });
    await page.getByLabel('Drain').click();
    await shows(page, 'dialog', /^Drain/);
    await page.goBack();
    await shows(page, 'dialog', /^$/);
  });

  await t.test('a command that is copied under `page --name … --store …` is for that cluster, and has no password', async () => {
    const { LEASEHOLD_STORE: store, LEASEHOLD_NAME: name, ...env } = service.env;
    const paste = async (page) => execFileSync('bash', ['--norc', '-c', await page.innerText('code')], { env, encoding: 'utf8' });
    const key = "-it's\u202e\nodd";
    await service.call('say', key, 'ann', 'hi');
    const address = `objects&${new URLSearchParams({ kind: 'room', key })}`;

    const secret = await service.tabs.open((await service.page('--store', store.replace('@', ':hunter2@'))).replace('objects', address));
    await secret.getByRole('button', { name: 'Delete' }).click();
    await shows(secret, 'dialog', /--name=chat '--store=postgres:\/\/test:\*\*\*@.*Replace \*\*\* with the password/);
    await picture(secret, 'objects-command');
    await secret.close();

    const page = await service.tabs.open((await service.page('--name', name, '--store', store)).replace('objects', address));
    await page.getByRole('button', { name: 'Delete' }).click();
    assert.match(await paste(page), /is deleted/);
    await shows(page, '#state', /No state is stored/);
    await page.keyboard.press('Escape');
    await page.getByRole('link', { name: 'Shard' }).click();
    await shows(page, '#reason code', /explain/);
    assert.match(await paste(page), RegExp(`owned by ${service.units[0].name}`));
    await page.close();
  });

  await check('a Persian key with a zero-width non-joiner is shown as text and found by the box, as are Indic keys and emoji', async (page) => {
    const scotland = '🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}';
    for (const key of ['می\u200cخواهم', 'नमस्\u200cते', 'അവന്\u200d', '👩🏽\u200d💻', '🏳\ufe0f\u200d🌈', scotland]) {
      await service.call('say', key, 'ann', key);
      await find(page, `room/${key}`);
      await shows(page, 'main', RegExp(`room / ${key} .*"lines": 1.*"text":"${key}"`));
      assert.ok(service.command('objects', 'show', 'room', key).startsWith(`room ${key} in`));
    }
  });

  await check('a key whose characters can deceive is escaped, and the box finds it by what is shown', async (page) => {
    const keys = { 'ad\u200dmin': 'ad\\u200dmin', 'ad\\u200dmin': 'ad\\u005cu200dmin', 'a\u202eb\u3164': 'a\\u202eb\\u3164', 'a\u{e0067}': 'a\\udb40\\udc67' };
    for (const [key, shown] of Object.entries(keys)) {
      await service.call('say', key, 'ann', 'hi');
      await find(page, `room/${shown}`);
      await shows(page, 'main', RegExp(`room / ${shown.replaceAll('\\', '\\\\')} .*"lines": 1`));
    }
    assert.ok(service.command('objects', 'show', 'room', 'ad\u200dmin').startsWith('room "ad\\u{200d}min" in'));
  });

  await check('X7: the list shows when each object last changed, and selects by that time', async (page) => {
    await service.call('say', 'dated', 'ann', 'hi');
    await find(page, 'room');
    await page.getByLabel('Keys that begin with').fill('dated');
    await page.getByLabel('Changed since').fill('2000-01-01T00:00');
    await shows(page, '#keys', /Changed Alarm dated .* \d\d:\d\d:\d\d/);
    await page.getByLabel('Changed before').fill('2001-01-01T00:00');
    await shows(page, '#keys', /No stored key matches/);
    await page.reload();
    await shows(page, '#keys', /No stored key matches/);
  });

  await check('a live room that stores nothing is listed with its connections', async (page) => {
    await Promise.all(['attic', 'attic', 'cellar'].map((key) => service.connect('lounge', key)));
    await find(page, 'lounge');
    await shows(page, 'main', /Live objects in memory Key Connections attic 2 cellar 1 Stored objects No object of this kind is stored/);
    await picture(page, 'objects-rooms');
    assert.deepEqual(service.report('objects', 'list', 'lounge', '--live', '--after=attic').objects, [{ key: 'cellar', connections: 1 }]);
    await page.getByLabel('Keys that begin with').fill('c');
    await shows(page, '#rooms', /Connections cellar 1$/);
    await page.click('#rooms a');
    await shows(page, '#instance', /In memory, with 1 connection/);
  });
});

test("after a room's owner was killed, the page says that its end is not known here, and shows no older end", async (t) => {
  const service = await units(t, 2), page = await service.tabs.open(await service.page());
  const owner = () => service.report('explain', 'plan').owner?.name;
  const first = service.units.find((it) => it.name === owner());
  const second = service.units.find((it) => it !== first);
  service.gateway = first.gateway;

  const socket = await service.board('plan');
  socket.send('a stroke');
  await once(socket, 'message');
  const mend = service.expire();
  socket.send('another stroke');
  await find(page, 'board/plan');
  await shows(page, '#instance', /The last instance ended at [\d:]+: its save failed/);
  mend();

  service.command('drain', first.name);
  await service.until('the move', () => owner() === second.name);
  await service.board('plan');
  await shows(page, '#instance', /In memory, with 1 connection/);
  process.kill(-second.pid, 'SIGKILL');
  await service.until('a leader', () => service.status().includes('restart'));
  service.command('undrain', first.name);

  await shows(page, 'main', RegExp(`Owned by ${first.name} .*Not in memory, with 0 connections No instance has ended since [\\d:]+\\. .*its end is not known here`));
  await picture(page, 'objects-unknown-end');
  assert.match(service.command('objects', 'show', 'board', 'plan'), /last end +none since .*not known here/);
});

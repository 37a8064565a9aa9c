// Checks that an example's page notices a WebSocket that stays open and carries nothing.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { shows } from "../../../tests/system/page/harness.mjs";

// Opens `url` through a relay. `upgrades` has both ends of each WebSocket.
async function openRelayed(t, browser, url) {
  const [target, sockets, upgrades] = [new URL(url), [], []];
  const relay = createServer((near) => {
    const far = connect(target.port, target.hostname);
    sockets.push(
      near.on("error", () => far.destroy()),
      far.on("error", () => near.destroy()),
    );
    near.once("data", (head) => /upgrade: websocket/i.test(head) && upgrades.push([near, far]));
    near.pipe(far).pipe(near);
  });
  await once(relay.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    for (const socket of sockets) socket.destroy();
    relay.close();
  });
  const [page, errors] = [await browser.newPage(), []];
  page.on("pageerror", (error) => errors.push(error));
  await page.goto(`http://127.0.0.1:${relay.address().port}${target.pathname}`);
  return { page, upgrades, errors };
}

async function say({ page }, text) {
  await page.fill("input", text);
  await page.press("input", "Enter");
}

// `list` selects the stored lines.
export async function reconnectsOnlyWhenSilent(t, browser, origin, list) {
  // Its room is quiet for longer than the other tab's, so only heartbeats keep its socket.
  const idle = await openRelayed(t, browser, `${origin}/rooms/idle`);
  await say(idle, "hello");
  await shows(idle.page, list, /hello/);
  const cut = await openRelayed(t, browser, `${origin}/rooms/cut`);
  await say(cut, "before");
  await shows(cut.page, list, /before/);
  const [[kept], count] = [idle.upgrades.at(-1), cut.upgrades.length];
  for (const socket of cut.upgrades.at(-1)) socket.unpipe();
  await say(cut, "after");
  await shows(cut.page, list, /^(guest: )?before (guest: )?after$/);
  assert.deepEqual([kept.readableEnded, cut.upgrades.length], [false, count + 1]);
  assert.deepEqual([...idle.errors, ...cut.errors], []);
}

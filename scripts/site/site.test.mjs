// `scripts/site.sh --test`: the site works in Chromium, and its build fails on each kind of fault.
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";

const TOOLS = resolve("target/site-tools");
const COMMAND = { encoding: "utf8", timeout: 600_000 };

/** Opens a page of the site. The test fails if it throws, or asks for anything but a file. */
async function open(t, path) {
  const { chromium } = createRequire(`${TOOLS}/`)("playwright-core");
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], COMMAND).trim(),
    args: ["--disable-gpu", "--disable-quic", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND"],
  });
  const faults = [];
  t.after(async () => {
    await browser.close();
    assert.deepEqual(faults, []);
  });
  const page = await browser.newPage();
  page.setDefaultTimeout(120_000);
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("request", (request) => request.url().startsWith("http") && faults.push(request.url()));
  await page.goto(pathToFileURL(`target/site/${path}`).href);
  return page;
}

/** The one file under `folder` that has `text`. */
function fileWith(folder, text) {
  const files = execFileSync("git", ["grep", "-lF", text, "--", folder], COMMAND).trim().split("\n");
  assert.equal(files.length, 1, `several files have ${text}: ${files}`);
  return files[0];
}

/** Builds a copy of the checkout after `edits`, each `[file, text, what to add after it]`. It must fail with `faults`. */
function assertRefused(t, edits, faults) {
  const copy = mkdtempSync(join(tmpdir(), "leasehold-site-"));
  t.after(() => rmSync(copy, { recursive: true }));
  const files = execFileSync("git", ["ls-files", "-z", "--cached", "--others", "--exclude-standard"], COMMAND);
  for (const file of files.split("\0").filter(existsSync)) cpSync(file, join(copy, file));
  symlinkSync(resolve("clients/typescript/node_modules"), join(copy, "clients/typescript/node_modules"));
  for (const [file, text, addition] of edits) {
    const before = readFileSync(join(copy, file), "utf8");
    assert.ok(before.includes(text), `${file} lacks ${text}`);
    writeFileSync(join(copy, file), before.replace(text, text + addition));
  }
  const built = spawnSync(`${TOOLS}/python/bin/python`, ["-B", "scripts/site/build_site.py", copy, TOOLS], COMMAND);
  const output = built.stdout + built.stderr;
  assert.equal(built.status, 1, output);
  for (const fault of faults) assert.ok(output.includes(fault), `expected "${fault}" in: ${output}`);
  assert.ok(!existsSync(join(copy, "target/site")));
}

for (const [words, target] of [
  ["rollout halts", "docs/operate/runbook.html"],
  ["stall_timeout", "api/python/leasehold.html"],
  ["stallTimeoutMs", "interfaces/JoinOptions.html"],
]) {
  test(`a search for "${words}" leads to ${target}`, async (t) => {
    const page = await open(t, "index.html");
    await page.locator(".md-search__button").click();
    await page.getByRole("combobox").fill(words);
    await page.locator(`a[href*="${target}?h="]`).first().click();
    await page.waitForURL((url) => url.pathname.endsWith(target));
    assert.ok((await page.locator("article").innerText()).includes(words));
  });
}

test("the navigation has the index's sections, and its pages in its order", async (t) => {
  const page = await open(t, "docs/index.html");
  const addresses = (links) => page.locator(links).evaluateAll((all) => all.map((link) => link.href));
  const sections = await page.locator(".md-nav--primary > ul > li > label.md-nav__link").allTextContents();
  const expected = "Start Languages Objects Live Ownership Deploy Operate Agents Reference Internals API".split(" ");
  assert.deepEqual(sections.map((title) => title.trim()).slice(-expected.length), expected);
  const listed = await addresses("article ul > li > a");
  assert.ok(listed.length > 40, `the index lists ${listed.length} pages`);
  const navigation = await addresses('.md-nav--primary nav a:not([href*="#"])');
  assert.deepEqual(navigation.slice(0, listed.length), listed);
});

test("a link to a source file shows its whole text", async (t) => {
  const page = await open(t, "docs/languages/rust.html");
  await page.getByRole("link", { name: "examples/carts.rs" }).first().click();
  await page.waitForURL(/carts\.rs\.html/);
  assert.equal(await page.locator("article pre code").textContent(), readFileSync("examples/carts.rs", "utf8"));
});

test("a link to a missing page or source file fails the build", (t) => {
  const edit = ["docs/start/concepts.md", "\n\n", "[a](gone.md) [b](../../examples/gone.rs)\n\n"];
  assertRefused(t, [edit], ["broken link: gone.md", "broken link: ../../examples/gone.rs"]);
});

test("a missing anchor, or a script from another host, fails the build", (t) => {
  const text = '[a](glossary.md#gone) <a href="gone.html">b</a> <script src="https://other.invalid/a.js"></script>\n\n';
  const faults = ["broken anchor: glossary.html#gone", "broken link: gone.html", "loads from another host"];
  assertRefused(t, [["docs/start/concepts.md", "\n\n", text]], faults);
});

test("a Python option without an explanation fails the build", (t) => {
  const edits = [
    [fileWith("clients/python/src", "class Options("), 'defaults below.\n    """\n', "    colour: str\n"],
    ["clients/python/src/leasehold/asgi.py", "def key_from_query(name: str", ", strict: bool = True"],
  ];
  assertRefused(t, edits, ["Options.colour is not explained", "key_from_query(strict) is not explained"]);
});

test("a TypeScript option without an explanation fails the build", (t) => {
  const edit = [
    "clients/typescript/src/objects/definitions/api.ts",
    "export interface OpenOptions {",
    "colour?: string;",
  ];
  assertRefused(t, [edit], ["OpenOptions.colour"]);
});

test("an optional TypeScript parameter without an explanation fails the build", (t) => {
  const edit = ["clients/typescript/src/objects/definitions/api.ts", "read(key: string", ", fresh?: boolean"];
  assertRefused(t, [edit], ["read.fresh is not explained"]);
});

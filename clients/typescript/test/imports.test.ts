/** The import rules of lint.json, tried on planted imports in a temporary folder. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { copyFileSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

const PACKAGE = fileURLToPath(new URL("../..", import.meta.url));

/** By folder under `src`. */
type Imports = Record<string, string[]>;

const FORBIDDEN: Imports = {
  core: [
    ...["../objects/wire.js", "../http/keys.js", "../responses/not-mine.js", "../shards.js", "../testkit/holder.js"],
    ...["./../shards.js", "#internal/shards", "leasehold", "node:http", "node:https", "node:http2", "http"],
  ],
  "core/watch": ["../member.js", "../../objects/wire.js", "node:http"],
  objects: ["../core/member.js", "../core/table.js", "../core/assignment.js", "../http/keys.js", "../shards.js"],
  "objects/owner": ["../../core/member.js", "../../core/watch/file.js", "../../http/keys.js", "../../shards.js"],
  http: ["../core/member.js", "../core/link.js", "../core/admission.js", "../objects/errors.js", "../handler.js"],
  responses: ["../core/member.js", "../objects/errors.js", "../http/keys.js", "../index.js"],
  testkit: ["../shards.js", "../http/keys.js"],
  ".": ["./testkit.js", "./testkit/holder.js"],
};
const ALLOWED: Imports = {
  core: ["./member.js", "node:net", "node:timers/promises"],
  "objects/owner": ["./cache.js", "../wire.js", "../values/json.js", "../../core/interface.js"],
  objects: ["./wire.js", "./owner/cache.js", "../core/interface.js", "../responses/problem.js"],
  http: ["./keys.js", "../core/scope.js", "node:http"],
  ".": ["./core/member.js", "./objects/layer.js"],
};
const FORMS = [
  'import { a } from "@";',
  'import type { A } from "@";',
  'import "@";',
  'export { a } from "@";',
  'export type { A } from "@";',
  'export * from "@";',
  'await import("@");',
];
/** It is refused whatever it names. */
const INLINE_TYPE = 'export type A = import("@").A;';

/** Writes each import in each form into a file of its own, and sorts them by Biome's verdict. */
function lint(imports: Imports, forms = FORMS): { refused: string[]; accepted: string[] } {
  const root = mkdtempSync(join(tmpdir(), "imports-"));
  try {
    const planted = Object.entries(imports)
      .flatMap(([folder, paths]) => paths.flatMap((path) => forms.map((form) => [folder, form.replace("@", path)])))
      .map(([folder, line], at) => ({ file: join(`clients/typescript/src/${folder}/${at}.ts`), line }));
    for (const { file, line } of planted) {
      mkdirSync(dirname(join(root, file)), { recursive: true });
      writeFileSync(join(root, file), `${line}\n`);
    }
    const config = "clients/typescript/lint.json";
    for (const name of ["lint.json", "inline-imports.grit"]) {
      copyFileSync(join(PACKAGE, name), join(root, dirname(config), name));
    }
    const args = ["lint", `--config-path=${config}`, "--reporter=github", "--max-diagnostics=none", "clients"];
    const biome = join(PACKAGE, "node_modules/.bin/biome");
    const { stdout, stderr, error } = spawnSync(biome, args, { cwd: root, encoding: "utf8", timeout: 100_000 });
    assert.ifError(error);
    // Every run has findings, because the planted imports are unused.
    assert.match(stdout, /noUnusedImports/, stderr);
    const errors = stdout
      .split("\n")
      .filter((line) => /^::error title=(plugin|lint\/style\/noRestrictedImports)/.test(line));
    const verdicts = { refused: [] as string[], accepted: [] as string[] };
    for (const { file, line } of planted) {
      verdicts[errors.some((found) => found.includes(file)) ? "refused" : "accepted"].push(`${file}: ${line}`);
    }
    return verdicts;
  } finally {
    rmSync(root, { recursive: true });
  }
}

test("the linter refuses every import that crosses a boundary between the parts", () => {
  assert.deepEqual(lint(FORBIDDEN, [...FORMS, INLINE_TYPE]).accepted, []);
});

test("the linter accepts the imports within those boundaries", () => {
  assert.deepEqual(lint(ALLOWED).refused, []);
});

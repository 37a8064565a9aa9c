/** Finds the native parts of the installed package, also from a bundle, which cannot contain them. */

import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";

// `import.meta` is empty in a CommonJS bundle.
const here = import.meta.url ? fileURLToPath(import.meta.url) : __filename;

function find(name: string, from: string): string | undefined {
  try {
    return createRequire(from).resolve(name);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "MODULE_NOT_FOUND") return undefined;
    throw error;
  }
}

/** A file in the package's `dist`, or else the bundle. */
const installed = find("leasehold", here) ?? here;

export function packagedExecutor(): string | undefined {
  const path = resolve(installed, "../../libexec/shard-executor");
  return existsSync(path) ? path : undefined;
}

/** A bundler would follow an `import`, and fail at the addon. */
export function nativeXxh3(): ((key: string) => bigint) | undefined {
  const path = find("@node-rs/xxhash", installed);
  return path === undefined ? undefined : createRequire(installed)(path).xxh3.xxh64;
}

/** Finds the native parts of the installed package, also from a bundle, which cannot contain them. */

import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { machine } from "node:os";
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

/** The path from which other files are found: a file in the package's `dist`, or else the bundle. */
const installed = find("leasehold", here) ?? here;

/** The packages of binaries for this platform, the best first. Those for musl are static, and run on any Linux. */
function binaryPackages(): string[] {
  const name = `leasehold-${process.platform}-${process.arch}`;
  if (process.platform !== "linux") return [name];
  const names = [`${name}-gnu`, `${name}-musl`];
  return existsSync(`/lib/ld-musl-${machine()}.so.1`) ? names.reverse() : names;
}

/** The path of a binary: in this package if `make npm` built it, or else in the platform's package. */
export function packagedBinary(name: string): string | undefined {
  const inside = resolve(installed, "../../libexec", name);
  if (existsSync(inside)) return inside;
  return binaryPackages()
    .map((it) => find(`${it}/libexec/${name}`, installed))
    .find((path) => path !== undefined);
}

export function installAdvice(): string {
  return `Install the package ${binaryPackages()[0]} from the same release as leasehold, if it has one`;
}

/** Such as `0.2.0`. A bundle that runs without the installed package does not know its release. */
export function thisRelease(): string | undefined {
  const manifest = resolve(installed, "../../package.json");
  if (!existsSync(manifest)) return undefined;
  const { name, version } = JSON.parse(readFileSync(manifest, "utf8"));
  return name === "leasehold" ? version : undefined;
}

/** Such as `leasehold 0.2.0`. */
export function nameThisPackage(): string {
  const release = thisRelease();
  return release ? `leasehold ${release}` : "this package";
}

/**
 * Loads the native hash, if it is installed. This avoids `import`, because a bundler would follow the import and fail
 * on the native addon.
 */
export function nativeXxh3(): ((key: string) => bigint) | undefined {
  const path = find("@node-rs/xxhash", installed);
  if (path === undefined) return undefined;
  try {
    return createRequire(installed)(path).xxh3.xxh64;
  } catch {
    // The addon has no binary that loads on this platform. The hash in JavaScript gives the same values.
    return undefined;
  }
}

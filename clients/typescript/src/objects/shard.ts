/** The objects of one assignment. They end with it. */

import type { Assignment } from "../assignment.js";
import type { Access } from "./access.js";
import { CachedObject } from "./object.js";
import type { Runtime } from "./runtime.js";

export class ShardObjects {
  readonly runtime: Runtime;
  readonly assignment: Assignment<unknown>;
  readonly accesses = new Set<Access>();
  /** By kind and key. */
  readonly #objects = new Map<string, Map<string, CachedObject>>();

  constructor(runtime: Runtime, assignment: Assignment<unknown>) {
    this.runtime = runtime;
    this.assignment = assignment;
    for (const { signal } of [assignment.ending, assignment.stopTasks, assignment.over]) {
      signal.addEventListener("abort", () => {
        for (const access of this.accesses) access.cancelIfOver();
      });
    }
    assignment.over.signal.addEventListener("abort", () => {
      for (const objects of this.#objects.values()) for (const object of objects.values()) object.remove();
    });
  }

  /** Finds or adds an object. The caller must pin it at once. */
  object(kind: string, key: string): CachedObject {
    const objects = this.#objects.get(kind) ?? new Map<string, CachedObject>();
    let object = objects.get(key);
    if (!object) {
      object = new CachedObject(this, kind, key);
      this.#objects.set(kind, objects.set(key, object));
    }
    return object;
  }

  forget({ address: { kind, key } }: CachedObject): void {
    this.#objects.get(kind)?.delete(key);
  }
}

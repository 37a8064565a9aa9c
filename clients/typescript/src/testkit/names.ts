/** Finds the timers or the tasks that a commit cancels. */

import type { Commit, Send } from "../objects/wire.js";
import { idOf, type Name } from "./database.js";

/** An index of timers or tasks, by the object that has set each, and by its name if it has one. */
export class Names<T extends { readonly sender: Name; readonly send: Send }> {
  readonly #objects = new Map<string, Map<string | undefined, Set<T>>>();

  add(work: T): void {
    const id = idOf(work.sender);
    const { name } = work.send;
    const names = this.#objects.get(id) ?? new Map<string | undefined, Set<T>>();
    const withName = names.get(name) ?? new Set<T>();
    withName.add(work);
    names.set(name, withName);
    this.#objects.set(id, names);
  }

  remove(work: T): void {
    const id = idOf(work.sender);
    const { name } = work.send;
    const names = this.#objects.get(id);
    names?.get(name)?.delete(work);
    if (names?.get(name)?.size === 0) names.delete(name);
    if (names?.size === 0) this.#objects.delete(id);
  }

  /** The work that `commit` ends: by deleting its object, by cancelling its name, or by using that name again. */
  endedBy(commit: Commit): T[] {
    const { sends = [], cancels = [] } = commit;
    const names = this.#objects.get(idOf(commit));
    if (!names) return [];
    const ended = commit.delete ? names.keys() : new Set([...cancels, ...sends.flatMap(({ name }) => name ?? [])]);
    return [...ended].flatMap((name) => [...(names.get(name) ?? [])]);
  }
}

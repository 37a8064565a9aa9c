/**
 * Decides whether a model without `reload` is still current after another turn's commit (N3). Nothing here does I/O.
 *
 * A "part" of an object is its state, or one of its logs or maps. A part is "foreign" once another turn has changed it
 * since the load. No save may write a foreign part, because it would overwrite a change that the model has not seen.
 */

import type { Committed } from "../owner/object.js";

export const MAX_FOREIGN_PARTS = 256;
const STATE = "state";

export class Parts {
  /** The logs and maps that `load` has opened. */
  readonly #opened = new Set<string>();
  readonly #written = new Set<string>();
  readonly #foreign = new Set<string>();
  /** Why the model is obsolete, if it is. */
  #conflict: string | undefined;

  noteLoad(opened: Iterable<string>): void {
    for (const part of opened) this.#opened.add(part);
  }

  /** Returns why the save must not be committed, if that is so. */
  noteSave(save: Committed): string | undefined {
    // The delete of an obsolete model would erase a change that it has not seen.
    if (save.deletes) return this.#conflict;

    const parts = partsOf(save);
    const foreign = parts.find((part) => this.#foreign.has(part));
    if (foreign) return `another turn has changed the ${foreign}, which save writes`;

    for (const part of parts) this.#written.add(part);
    return undefined;
  }

  /**
   * Returns why the model is obsolete, if it is.
   * @param handlesEvents Whether a handler of the model gets events. A turn that publishes one may change what `load`
   * has read.
   */
  noteOtherTurn(commit: Committed, handlesEvents: boolean): string | undefined {
    const parts = partsOf(commit);
    for (const part of parts) this.#foreign.add(part);

    const unheard = handlesEvents ? [...(commit.writes?.unannouncedParts ?? [])] : parts;
    const conflict = this.#findConflict(parts, unheard);
    if (conflict) this.#conflict = conflict;
    return conflict;
  }

  /** @param unheard Those of `parts` whose change no event has told the model. */
  #findConflict(parts: string[], unheard: string[]): string | undefined {
    const written = parts.find((part) => this.#written.has(part));
    if (written) return `another turn has changed the ${written}, which save writes`;

    const opened = unheard.find((part) => this.#opened.has(part));
    if (opened) return `another turn has changed the ${opened}, which load has read`;

    if (this.#foreign.size <= MAX_FOREIGN_PARTS) return undefined;
    return `other turns have changed more than ${MAX_FOREIGN_PARTS} logs and maps`;
  }
}

export function partsOf({ changesState, writes }: Committed): string[] {
  const parts = writes?.changedParts ?? [];
  return changesState ? [...parts, STATE] : parts;
}

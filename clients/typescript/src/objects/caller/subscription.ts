/** The ways to follow a log or an output. `subscribe` checks the user's options, and may throw. */

import type { Appended, AppendedPage } from "../definitions/api.js";
import { asNotRun, noted } from "../errors.js";
import { numberIn, type SharedRequest, type Subscription } from "./feed.js";

/** A follower lets other work run after this many entries of one page. */
const ENTRIES_PER_SLICE = 64;

/** Follows lazily: nothing is checked or sent until the first event is asked for. */
export async function* follow<Event>(
  subscribe: () => Subscription<Event>,
  first?: SharedRequest,
): AsyncGenerator<Event, void, undefined> {
  try {
    const subscription = subscribe();
    const { caller, signal } = subscription;

    for await (const { entries } of caller.feeds.pages(subscription, first)) {
      for (const [at, entry] of entries.entries()) {
        if (at % ENTRIES_PER_SLICE === 0) await caller.pacer.wait();
        if (signal?.aborted) return;
        yield entry;
      }
    }
  } catch (error) {
    throw noted(asNotRun(error));
  }
}

/** Follows a log lazily by pages. The follower has caught up at the entry that was newest after its first page. */
export async function* followPages<V>(
  subscribe: () => Subscription<Appended<V>>,
): AsyncGenerator<AppendedPage<V>, void, undefined> {
  try {
    const subscription = { ...subscribe(), needsNewest: true };
    const { caller, signal } = subscription;

    let goal = 0;
    for await (const { entries, cursor, newest } of caller.feeds.pages(subscription)) {
      // Only the first page has `newest`. A later one is empty if its long poll has ended without an entry.
      if (newest !== undefined) goal = newest;
      else if (entries.length === 0) continue;

      await caller.pacer.wait();
      if (signal?.aborted) return;
      yield { entries, cursor, caughtUp: numberIn(cursor) >= goal };
    }
  } catch (error) {
    throw noted(asNotRun(error));
  }
}

/** Makes the first read at once, so that its error is thrown here, and then returns the follower. */
export async function startFollowing<Event>(
  subscribe: () => Subscription<Event>,
): Promise<AsyncGenerator<Event, void, undefined>> {
  try {
    const subscription = subscribe();
    return follow(subscribe, await subscription.caller.feeds.askFirst(subscription));
  } catch (error) {
    throw noted(asNotRun(error));
  }
}

/** The ways to follow a log or an output. `subscribe` checks the user's options, and may throw. */

import type { Appended, AppendedPage } from "../definitions/api.js";
import { asNotRun, noted } from "../errors.js";
import type { SharedRequest, Subscription } from "./feed.js";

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

/** Follows a log lazily by pages. */
export async function* followPages<V>(
  subscribe: () => Subscription<Appended<V>>,
): AsyncGenerator<AppendedPage<V>, void, undefined> {
  try {
    const subscription = { ...subscribe(), needsNewest: true };
    const { caller, signal } = subscription;

    let wasCaughtUp: boolean | undefined;
    for await (const { entries, cursor, caughtUp } of caller.feeds.pages(subscription)) {
      // An empty page is news only if it is the first, or if the follower has caught up with it.
      if (entries.length === 0 && caughtUp === wasCaughtUp) continue;
      wasCaughtUp = caughtUp;

      await caller.pacer.wait();
      if (signal?.aborted) return;
      yield { entries, cursor, caughtUp };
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

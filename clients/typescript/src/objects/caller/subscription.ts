/** The two ways to begin following a log or an output. `subscribe` checks the user's options, and may throw. */

import { asNotRun, noted } from "../errors.js";
import type { SharedRequest, Subscription } from "./feed.js";

/** Follows lazily: nothing is checked or sent until the first event is asked for. */
export async function* follow<Event>(
  subscribe: () => Subscription<Event>,
  first?: SharedRequest,
): AsyncGenerator<Event, void, undefined> {
  try {
    const subscription = subscribe();
    yield* subscription.feeds.follow(subscription, first);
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
    return follow(subscribe, await subscription.feeds.askFirst(subscription));
  } catch (error) {
    throw noted(asNotRun(error));
  }
}

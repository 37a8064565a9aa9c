/** Lets the testkit's `withoutManager` take the place of the cluster. Nothing else sets it. */

import type { JoinOptions } from "./options.js";
import type { Shards } from "./shards.js";

export const pretending: { join?: <State>(options: JoinOptions<State>) => Promise<Shards<State>> } = {};

/** Refuses a holder that is too old for this package. Such a holder would silently ignore lines that it does not know. */

import { LeaseholdError } from "./errors.js";
import type { Hello } from "./wire.js";

/**
 * Throws unless the greeting comes from a holder of 0.1.7 or later.
 * @param nameThisPackage Gives the package's name and release, for the error.
 */
export function checkRelease({ release, features }: Hello, nameThisPackage: () => string): void {
  // 0.1.7 does not name its release. It is the first with the feature `figures`.
  if (release !== undefined || features?.includes("figures")) return;

  const why = `the holder is of release 0.1.6 or earlier, and ${nameThisPackage()} needs 0.1.7 or later`;
  throw new LeaseholdError("UNSUPPORTED_VERSION", `${why}; upgrade shard-executor`);
}

/** Reaches the link between a testkit and its holder. */

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { TestLink } from "#internal/testkit/link";

/** Returns a function that sets the health of the database of the testkit that this test opens next. */
export function healthSetter(t: TestContext): (health: "well" | "slow" | "away") => void {
  let link: TestLink | undefined;
  const { open } = TestLink.prototype;
  TestLink.prototype.open = function (this: TestLink) {
    if (!this.isOpen && !this.failure) link ??= this;
    return open.call(this);
  };
  t.after(() => {
    TestLink.prototype.open = open;
  });

  return (health) => {
    assert.ok(link, "no testkit has used objects");
    link.exchange({ type: "health", health });
  };
}

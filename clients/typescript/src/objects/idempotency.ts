/** What the `Idempotency-Key` of the current HTTP request means for its blocks and calls. */

import { currentScope } from "../core/scope.js";
import { noted, OutcomeUnknown } from "./errors.js";

/** The method and the path of the current request, if this is its `Idempotency-Key`. */
export function requestLine(idempotencyKey: string | undefined): string | undefined {
  const keyed = currentScope()?.keyed;
  return keyed && keyed.key === idempotencyKey ? keyed.line : undefined;
}

/**
 * Refuses work that could take effect a second time, because a gateway has repeated its request. Only work under the
 * request's own key is safe, since it finds the result of the first attempt.
 */
export function checkRepeat(idempotencyKey: string | undefined): void {
  if (!currentScope()?.isRepeat || requestLine(idempotencyKey) !== undefined) return;
  const advice = "pass its Idempotency-Key to each block and call, so that it can be repeated";
  throw noted(new OutcomeUnknown(`the gateway has repeated this request, which may have run before; ${advice}`));
}

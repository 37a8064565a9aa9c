import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { test } from "node:test";
import { isHmacOf } from "#internal/http/hmac";

test("an HMAC is checked as Node.js computes it, for keys and texts of any length", () => {
  for (const keyLength of [0, 1, 31, 32, 33, 63, 64, 65, 200]) {
    const key = "k".repeat(keyLength);
    for (const textLength of [300, 0, 55, 56, 5000, 64]) {
      const text = "\u00e9/".repeat(textLength).slice(0, textLength);
      const mac = createHmac("sha256", key).update(text, "latin1").digest("hex");
      assert.ok(isHmacOf(mac, key, text));
      assert.ok(!isHmacOf(mac, key, `${text}x`));
      assert.ok(!isHmacOf(mac, `${key}x`, text));
      assert.ok(!isHmacOf(`${mac}0`, key, text));
    }
  }
});

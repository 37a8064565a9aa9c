import { Rejected } from "leasehold";

/** Stands in for a lookup in your session store, which takes a while. It trusts the cookie, so replace it. */
export async function userOf(cookie = "") {
  await new Promise((resolve) => setTimeout(resolve, 300));
  if (!cookie.startsWith("user=")) throw new Rejected("log in first");
  return cookie.slice("user=".length);
}

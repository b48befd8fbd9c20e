// Replace this with your own sign-in. Here, every browser is a customer, whose secret is a random cookie.

import { createHash, randomUUID } from "node:crypto";
import type { Context } from "hono";
import { getCookie, setCookie } from "hono/cookie";

/** Returns the customer's id, which has no slashes. */
export function signIn(c: Context): string {
  const secret = getCookie(c, "customer") || randomUUID();
  setCookie(c, "customer", secret, { httpOnly: true, sameSite: "Lax", maxAge: 365 * 86_400 });
  return createHash("sha256").update(secret).digest("hex").slice(0, 32);
}

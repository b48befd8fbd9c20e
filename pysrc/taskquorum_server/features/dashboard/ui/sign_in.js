// @ts-check
// The browser's part of OpenID Connect's code flow with PKCE. The node redeems the code, so this page never calls the provider.

import { hasToken, keepToken, request } from "./api.js";
import { setTenant, wantedTenant } from "./route.js";

const PENDING = "taskquorum.sign-in";

/** @param {Uint8Array} bytes */
const base64url = (bytes) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");

const secret = () => base64url(crypto.getRandomValues(new Uint8Array(32)));

/**
 * Returns a promise that never settles, so that the caller loads no data while the browser navigates away. If the user comes back
 * with the Back button, the page reloads.
 */
const leaving = () => new Promise(() => window.addEventListener("pageshow", () => location.reload()));

/**
 * Sends the user to the provider. Rejects if the provider cannot be reached, and otherwise never settles.
 * @param {() => Promise<void>} [beforeLeaving]
 */
export async function start(beforeLeaving) {
  const provider = await (await request("GET", "/sign-in", { asksForToken: false })).json();
  if (new URL(provider.redirect_url).origin !== location.origin) {
    // The provider redirects to another origin, which cannot read this origin's storage. Start the sign-in from there.
    location.assign(`${provider.redirect_url}?sign-in${location.hash}`);
    return leaving();
  }
  const pending = { state: secret(), nonce: secret(), verifier: secret(), place: location.hash, tenant: wantedTenant() };
  const challenge = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(pending.verifier));
  const url = new URL(provider.authorization_url);
  const query = {
    response_type: "code",
    client_id: provider.client_id,
    redirect_uri: provider.redirect_url,
    scope: provider.scope,
    state: pending.state,
    nonce: pending.nonce,
    code_challenge: base64url(new Uint8Array(challenge)),
    code_challenge_method: "S256",
  };
  for (const [name, value] of Object.entries(query)) url.searchParams.set(name, value);
  sessionStorage.setItem(PENDING, JSON.stringify(pending));
  await beforeLeaving?.();
  location.assign(url);
  return leaving();
}

/** Exchanges the authorization code in the URL for a token, and returns to the dashboard page on which the sign-in began. */
export async function finish() {
  const query = new URLSearchParams(location.search);
  const pending = JSON.parse(sessionStorage.getItem(PENDING) ?? "null");
  const isOwn = pending !== null && pending.state === query.get("state");
  sessionStorage.removeItem(PENDING);
  history.replaceState(null, "", location.pathname + (isOwn ? pending.place : location.hash));
  if (query.has("sign-in")) return start();
  // Ignore an unexpected redirect from the provider if the tab already has a token. The browser's Back button causes one after a
  // sign-in.
  if (!isOwn && hasToken()) return;
  if (!isOwn) throw new Error("this sign-in was not started in this tab, or is already over. Sign in again");
  if (query.has("error")) throw new Error(`the provider refused it (${query.get("error_description") ?? query.get("error")})`);
  const body = { code: query.get("code"), verifier: pending.verifier, nonce: pending.nonce, tenant: pending.tenant };
  const { token, person, tenant, tenants } = await (await request("POST", "/sign-in", { body, asksForToken: false })).json();
  keepToken(token, { person, tenant, tenants });
  if (tenant !== "*") setTenant(tenant);
}

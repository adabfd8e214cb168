// Logs in through the cluster's OpenID Connect provider. The masters talk to the provider; the page
// only sends the user there, and keeps the tokens.

import { ApiError, send } from "./api.js";
import { store, stored } from "./storage.js";

const RETRY_MS = 10_000;
const CODE_ATTEMPTS = 4;

/** @typedef {{token: string, refresh_token: string | null, refresh_in_seconds: number}} Tokens */

const redirectUri = () => `${location.origin}${location.pathname}`;

/** @param {Tokens} tokens @param {string} [previous] stays valid if the provider sent no other */
function keep(tokens, previous) {
  const token = tokens.refresh_token ?? previous;
  const at = Date.now() + tokens.refresh_in_seconds * 1000;
  store("refresh", token ? JSON.stringify({ token, at }) : null);
  store("session", tokens.token);
}

/** @param {boolean} [consent] whether the provider asks for it */
export async function goToProvider(consent = false) {
  const step = { step: "browser", redirect_uri: redirectUri(), consent };
  /** @type {{url: string, state: string, verifier: string}} */
  const { url, state, verifier } = await send("POST", "login", step);
  store("login", JSON.stringify({ state, verifier, consent, route: location.hash }));
  location.assign(url);
}

/**
 * Exchanges a code. The masters keep waiting for a slow provider, so the step can be repeated.
 * @param {object} step
 * @returns {Promise<Tokens & {needs_consent?: boolean}>}
 */
async function redeem(step, attempts = CODE_ATTEMPTS) {
  try {
    return await send("POST", "login", step);
  } catch (error) {
    if (attempts <= 1 || !(error instanceof ApiError && error.isOutage)) throw error;
    return await redeem(step, attempts - 1);
  }
}

/** Completes a login if the provider has sent the browser back. */
export async function returnFromProvider() {
  const query = new URLSearchParams(location.search);
  if (!query.has("state")) return;
  const { state, verifier, consent, route = "" } = JSON.parse(stored("login") ?? "{}");
  history.replaceState(null, "", `${location.pathname}${route}`);
  if (state !== query.get("state")) throw new Error("This login was not started here. Try again.");
  store("login", null);
  const code = query.get("code");
  const cause = query.get("error_description") ?? query.get("error");
  if (!code) throw new Error(`The provider refused: ${cause}`);
  const tokens = await redeem({ step: "code", code, verifier, redirect_uri: redirectUri() });
  keep(tokens);
  if (!tokens.needs_consent || consent) return;
  await goToProvider(true);
  // The console must not appear while the browser leaves it.
  await new Promise(() => {});
}

/** @returns {string | undefined} */
function dueToken() {
  const { token, at } = JSON.parse(stored("refresh") ?? "{}");
  return Date.now() >= at ? token : undefined;
}

async function refresh() {
  const [before, token] = [stored("refresh"), dueToken()];
  if (!token) return false;
  try {
    /** @type {Tokens} */
    const tokens = await send("POST", "login", { step: "refresh", refresh_token: token });
    // The user may have logged out in the meantime.
    if (stored("refresh") === before) keep(tokens, token);
    return true;
  } catch (error) {
    const mayRecover = error instanceof ApiError && error.isOutage;
    const later = mayRecover ? JSON.stringify({ token, at: Date.now() + RETRY_MS }) : null;
    if (stored("refresh") === before) store("refresh", later);
    return false;
  }
}

let last = Promise.resolve(false);

/**
 * Replaces the token if that is due, and returns whether it did. Tabs take turns, because a provider
 * may end a login whose refresh token is used twice. Browsers have locks only with HTTPS.
 */
export async function refreshIfDue() {
  if (!dueToken()) return false;
  if (navigator.locks) return await navigator.locks.request("caprock-refresh", refresh);
  last = last.then(refresh);
  return await last;
}

// The login state of this browser.

import { ApiError, getJson, messageOf, request, send } from "./api.js";
import { goToProvider, refreshIfDue, returnFromProvider } from "./provider.js";
import { redraw } from "./redraw.js";
import { currentRoute, setQuery } from "./router.js";
import { store, stored } from "./storage.js";

const RETRY_MS = 2000;
const REFRESH_CHECK_MS = 1000;
const LOGOUT_PENDING = "No master has ended your session yet. Keep this page open until one does.";

export const session = {
  /** Undefined until the member has answered. @type {Session | undefined} */
  info: undefined,
  /** Why the member has not answered. */
  outage: "",
  /** A message for the login page. */
  notice: "",
};

let isChecking = false;
/** Whether `session.info` describes the holder of a token. */
let hasToken = false;

/** Asks the member for the current user's identity, and retries until it responds. */
export async function checkSession() {
  if (isChecking) return;
  isChecking = true;
  await refreshIfDue();
  let token = stored("session");
  try {
    /** @type {Session} */
    const info = await getJson("console/session");
    // The answer about an earlier token must not undo a logout.
    if (token === stored("session")) {
      if (token && !info.principal) {
        store("session", null);
        session.notice ||= "Your session has expired. Log in again.";
      }
      token = stored("session");
      hasToken = Boolean(token);
      Object.assign(session, { info, outage: "" });
    }
  } catch (error) {
    session.outage = messageOf(error);
    setTimeout(checkSession, RETRY_MS);
  }
  isChecking = false;
  redraw();
  if (stored("session") !== token) await checkSession();
}

/** Follows a change of the stored token. A logout takes effect without an answer from a master. */
export function followToken() {
  if (hasToken && !stored("session")) {
    hasToken = false;
    session.info &&= { ...session.info, principal: null, login_required: true };
    redraw();
  }
  return checkSession();
}

/** @param {Record<string, string>} proof a principal and a password, or the code of `caprock ui` */
export async function logIn(proof) {
  try {
    /** @type {{token: string}} */
    const { token } = await send("POST", "console/session", proof);
    replaceSession(token);
    session.notice = "";
  } catch (error) {
    session.notice = messageOf(error);
  }
  await checkSession();
}

export async function logInAtProvider() {
  await goToProvider().catch(showProblem);
}

/** Completes a login at the provider, and from then on keeps its token current. */
export async function resumeLogin() {
  await returnFromProvider().catch(showProblem);
  const keepCurrent = async () => {
    if ((await refreshIfDue()) && !session.info?.principal) await checkSession();
    setTimeout(keepCurrent, REFRESH_CHECK_MS);
  };
  keepCurrent();
}

/** @param {unknown} error */
function showProblem(error) {
  session.notice = messageOf(error);
  redraw();
}

/** @param {string | null} token */
function replaceSession(token) {
  store("refresh", null);
  store("session", token);
}

export function logOut() {
  const [token, refresh] = [stored("session"), JSON.parse(stored("refresh") ?? "{}")];
  replaceSession(null);
  if (token) endLogin(token, refresh.token);
  return followToken();
}

/**
 * Makes the masters refuse the tokens of a login. Only this page still has them, and it retries.
 * @param {string} token
 * @param {string | undefined} refresh_token
 */
async function endLogin(token, refresh_token) {
  const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json" };
  const body = JSON.stringify({ refresh_token });
  try {
    await request("console/logout", { method: "POST", headers, body, tolerate: 401 });
    if (session.notice === LOGOUT_PENDING) showProblem("");
  } catch (error) {
    // A person whom the cluster does not know has no rights to lose.
    if (error instanceof ApiError && error.status === 403) return;
    const isOutage = error instanceof ApiError && error.isOutage;
    if (isOutage) setTimeout(endLogin, RETRY_MS, token, refresh_token);
    showProblem(isOutage ? LOGOUT_PENDING : error);
  }
}

/** Takes a `caprock ui` login code or another member's session token out of the URL. */
export async function adoptLink() {
  const { code, session: token } = currentRoute().query;
  if (!code && !token) return false;
  setQuery({ code: undefined, session: undefined });
  if (token && /^[\w.~-]+$/.test(token) && token !== stored("session")) replaceSession(token);
  await (code ? logIn({ code }) : checkSession());
  return true;
}

/** Opens the current page on another member, with this session. @param {string} address */
export function continueOn(address) {
  const url = new URL(`${location.protocol}//${address}/${location.hash || "#/"}`);
  const token = stored("session");
  if (token) url.hash += `${url.hash.includes("?") ? "&" : "?"}session=${token}`;
  location.assign(url);
}

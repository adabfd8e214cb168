// The login page, and the page of a person who is logged in but may see nothing.

import { button, code, notice } from "../components/basics.js";
import { field } from "../components/dialog.js";
import { logo } from "../components/icons.js";
import { h, submitted } from "../lib/dom.js";
import { logIn, logInAtProvider, logOut, session } from "../lib/session.js";

function passwordForm() {
  const onsubmit = (/** @type {Event} */ event) => logIn(submitted(event));
  return h(
    "form.stack",
    { onsubmit },
    !isSecureContext &&
      notice("warning", "This connection is not encrypted. Use https:// instead."),
    field(
      "User name",
      h("input", { name: "principal", required: true, autocomplete: "username", autofocus: true }),
    ),
    field(
      "Password",
      h("input", {
        name: "password",
        type: "password",
        required: true,
        autocomplete: "current-password",
      }),
    ),
    h("button.button.primary", null, "Log in"),
  );
}

/** @param {...Child} content */
const frame = (...content) =>
  h("main.login", null, h("div.card.stack", null, h("h1.brand", null, logo(), "Caprock"), content));

/** @param {string} reason the master's, which says whom to ask for what @returns {View} */
export function noAccessPage(reason) {
  const body = frame(
    h("h2", null, "You have no access to this cluster"),
    h("p", null, "You are logged in as ", h("strong", null, session.info?.principal), "."),
    notice("warning", reason),
    h("p.muted", null, "The console opens as soon as you have access."),
    button("Log out", logOut),
  );
  return { title: "No access", body };
}

/** @returns {View} */
export function loginPage() {
  const { info, outage } = session;
  if (!info && !outage) return { title: "Loading", body: null };
  const advice = info?.is_relayed
    ? ["Open the newest link that ", code("caprock ui"), " has printed in your terminal."]
    : ["To log in with your operator certificate, run ", code("caprock ui"), " in a terminal."];
  const problem = outage ? `The cluster is unavailable: ${outage}` : session.notice;
  const body = frame(
    h("div", { role: "alert" }, problem && notice("error", problem)),
    info?.has_provider &&
      h("button.button.primary", { onclick: logInAtProvider }, "Log in with single sign-on"),
    info?.has_passwords && passwordForm(),
    info && h("p.muted", null, advice),
  );
  return { title: "Log in", body };
}

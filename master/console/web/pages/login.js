// The login page.

import { code, notice } from "../components/basics.js";
import { field } from "../components/dialog.js";
import { logo } from "../components/icons.js";
import { h, submitted } from "../lib/dom.js";
import { logIn, logInAtProvider, session } from "../lib/session.js";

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

/** @returns {View} */
export function loginPage() {
  const { info, outage } = session;
  if (!info && !outage) return { title: "Loading", body: null };
  const advice = info?.is_relayed
    ? ["Open the newest link that ", code("caprock ui"), " has printed in your terminal."]
    : ["To log in with your operator certificate, run ", code("caprock ui"), " in a terminal."];
  const problem = outage ? `The cluster is unavailable: ${outage}` : session.notice;
  const body = h(
    "main.login",
    null,
    h(
      "div.card.stack",
      null,
      h("h1.brand", null, logo(), "Caprock"),
      h("div", { role: "alert" }, problem && notice("error", problem)),
      info?.has_provider &&
        h("button.button.primary", { onclick: logInAtProvider }, "Log in with single sign-on"),
      info?.has_passwords && passwordForm(),
      info && h("p.muted", null, advice),
    ),
  );
  return { title: "Log in", body };
}

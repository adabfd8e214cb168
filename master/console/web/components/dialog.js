// Confirmations of actions, and the short messages that report their results.

import { ApiError, getJson, messageOf } from "../lib/api.js";
import { h, patch, submitted } from "../lib/dom.js";
import { refresh } from "../lib/live.js";
import { withQuery } from "../lib/router.js";
import { button, notice } from "./basics.js";

const TOAST_MS = 6000;

/** @param {"ok" | "warning" | "error"} tone @param {string} text */
export function toast(tone, text) {
  document.querySelector(".toast")?.remove();
  const element = document.body.appendChild(document.createElement("div"));
  Object.assign(element, { className: "toast", role: "status" });
  patch(element, notice(tone, text));
  setTimeout(() => element.remove(), TOAST_MS);
}

/** Opens an empty modal dialog, which is removed when it closes. @param {string} title */
export function openDialog(title) {
  // A second click may arrive while the first one waits for the content of its dialog.
  document.querySelector("dialog")?.remove();
  const dialog = document.body.appendChild(document.createElement("dialog"));
  dialog.ariaLabel = title;
  dialog.onclose = () => dialog.remove();
  addEventListener("hashchange", () => dialog.close(), { once: true });
  return dialog;
}

/** @param {string} label @param {Child} control @param {string} [hint] */
export const field = (label, control, hint) =>
  h(
    "div.field",
    null,
    h("label", null, h("span", null, label), control),
    hint && h("small", null, hint),
  );

/** Asks the leader what an action would do. @param {Query} action a parameter of `console/effects` */
export async function effectsOf(action) {
  try {
    /** @type {{effects: string[]}} */
    const { effects } = await getJson(withQuery("console/effects", action));
    return h(
      "ul.effects",
      null,
      effects.map((effect) => h("li", null, effect)),
    );
  } catch (error) {
    return notice("warning", `Cannot list the effects: ${messageOf(error)}`);
  }
}

/**
 * Asks before an action. If it fails, the dialog stays open and shows why.
 * @param {object} action
 * @param {string} action.title
 * @param {Child} action.text what will happen
 * @param {string} action.verb the label of the button
 * @param {string} action.done the message after it has succeeded
 * @param {boolean} [action.isDestructive]
 * @param {Child} [action.fields]
 * @param {(values: Record<string, string>) => Promise<unknown>} action.run may return a `warning`
 */
export function confirm({ title, text, verb, done, isDestructive, fields, run }) {
  const dialog = openDialog(title);
  const onsubmit = async (/** @type {Event} */ event) => {
    const values = submitted(event);
    draw(true);
    try {
      const { warning } = Object(await run(values));
      dialog.close();
      if (warning) toast("warning", `${done} Warning: ${warning}`);
      else toast("ok", done);
    } catch (error) {
      const isUnknown = error instanceof ApiError && error.status === 0;
      const problem = messageOf(error) + (isUnknown ? ". The change may have been applied." : "");
      if (dialog.open) draw(false, problem);
      else toast("error", problem);
    }
    refresh();
  };
  const draw = (/** @type {boolean} */ isBusy, problem = "") =>
    patch(
      dialog,
      h(
        "form",
        { onsubmit },
        h("h2", null, title),
        h("div", null, text),
        fields,
        problem && h("div", { role: "alert" }, notice("error", problem)),
        h(
          "footer",
          null,
          button("Close", () => dialog.close()),
          h(
            "button.button",
            { class: isDestructive ? "danger solid" : "primary", disabled: isBusy },
            verb,
          ),
        ),
      ),
    );
  draw(false);
  dialog.showModal();
}

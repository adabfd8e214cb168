// Confirmations of actions, and the short messages that report their results.

import { ApiError, forgetUnanswered, getJson, isOutdated, messageOf } from "../lib/api.js";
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

/** Removes the open dialog, with whatever was typed into it, and the last message. */
export function closeDialogs() {
  for (const element of document.querySelectorAll("dialog, .toast")) element.remove();
}

/** Opens an empty modal dialog, which is removed when it closes. @param {string} title */
function openDialog(title) {
  // A second click may arrive while the first one waits for the content of its dialog.
  document.querySelector("dialog")?.remove();
  const dialog = document.body.appendChild(document.createElement("dialog"));
  dialog.ariaLabel = title;
  dialog.onclose = () => dialog.remove();
  addEventListener("hashchange", () => dialog.close(), { once: true });
  return dialog;
}

/** Opens a dialog that only has a text. @param {string} title @param {Child} content @returns {undefined} */
export function inform(title, content) {
  const dialog = openDialog(title);
  const close = button("Close", () => dialog.close());
  patch(dialog, h("form", null, h("h2", null, title), content, h("footer", null, close)));
  dialog.showModal();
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

const OUTDATED =
  "Nothing was changed, because another change was made in the meantime. Close this dialog, and check the page.";

/** @param {unknown} error */
function problemOf(error) {
  if (isOutdated(error)) return OUTDATED;
  const isUnknown = error instanceof ApiError && [0, 502, 504].includes(error.status);
  if (!isUnknown) return messageOf(error);
  return `${messageOf(error)}. The change may have been applied. If you try again here, it is applied only once.`;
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
 * @param {boolean} [action.isRetry] whether an equal request of an earlier dialog is the same change
 * @param {() => Promise<void>} [action.askAgain] replaces the dialog if its condition has failed
 * @param {(values: Record<string, string>) => Promise<unknown>} action.run may return a `warning`
 */
export function confirm({
  title,
  text,
  verb,
  done,
  isDestructive,
  fields,
  isRetry,
  askAgain,
  run,
}) {
  if (!isRetry) forgetUnanswered();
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
      if (!dialog.open) toast("error", problemOf(error));
      else if (isOutdated(error) && askAgain) {
        await askAgain().catch((refusal) => draw(false, messageOf(refusal)));
      } else draw(false, problemOf(error));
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

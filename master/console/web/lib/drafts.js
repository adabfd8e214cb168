// What a user has typed into a form but not submitted. It lasts until the browser's tab is closed,
// and each user has their own.

import { editedFields } from "./dom.js";
import { redraw } from "./redraw.js";
import { session } from "./session.js";

/** Drafts also work if the browser's storage is blocked or full. @type {Map<string, Record<string, string>>} */
const inMemory = new Map();

/** @param {string} key @returns {Record<string, string>} */
function load(key) {
  try {
    return JSON.parse(sessionStorage.getItem(key) ?? "{}");
  } catch {
    return {};
  }
}

/** @param {string} key @param {Record<string, string>} [values] */
function save(key, values) {
  inMemory.set(key, values ?? {});
  try {
    // An older draft must not remain if the new one is too large.
    sessionStorage.removeItem(key);
    if (values) sessionStorage.setItem(key, JSON.stringify(values));
  } catch (error) {
    console.warn("The draft will not survive a reload:", error);
  }
  redraw();
}

/** @param {string} key @param {string} name @param {string} value */
const saveField = (key, name, value) => save(key, { ...inMemory.get(key), [name]: value });

/**
 * Saves the changes in the form whose `data-draft` is the key of a draft. Call it before each
 * rendering, which may remove the form. Browser extensions change fields without an event.
 */
export function saveEdits() {
  const form = document.querySelector("form[data-draft]");
  if (!(form instanceof HTMLFormElement)) return;
  for (const { name, value } of editedFields(form))
    saveField(form.dataset.draft ?? "", name, value);
}

/** @typedef {ReturnType<typeof draftOf>} Draft */

/** The changed fields of a form, for the current user. @param {string} form */
export function draftOf(form) {
  const key = JSON.stringify(["caprock-draft", location.pathname, session.info?.principal, form]);
  const values = inMemory.get(key) ?? load(key);
  inMemory.set(key, values);
  return {
    key,
    values,
    set: (/** @type {string} */ name, /** @type {string} */ value) => saveField(key, name, value),
    discard: () => save(key),
  };
}

// The route is the fragment of the URL, so every view has a link that works on any member.

import { redraw } from "./redraw.js";

/** @param {string} text */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** @returns {Route} */
export function currentRoute() {
  const [path, ...query] = location.hash.slice(1).split("?");
  return {
    path: path.split("/").filter(Boolean).map(decode),
    query: Object.fromEntries(new URLSearchParams(query.join("?"))),
  };
}

/** Appends the parameters that have a value. @param {string} path @param {Query} query */
export function withQuery(path, query = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  const text = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return text ? `${path}?${text}` : path;
}

/** @param {(string | number)[]} path @param {Query} [query] */
export function href(path, query) {
  return withQuery(`#/${path.map(encodeURIComponent).join("/")}`, query);
}

/** The link to the current page with some parameters changed. @param {Query} changes */
export function hrefWith(changes) {
  const { path, query } = currentRoute();
  return href(path, { ...query, ...changes });
}

/** Changes parameters without adding an entry to the browser's history. @param {Query} changes */
export function setQuery(changes) {
  history.replaceState(null, "", hrefWith(changes));
  redraw();
}

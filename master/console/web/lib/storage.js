// Settings that all tabs of this origin share. They last only for this page if the browser blocks
// local storage.

/** @type {Map<string, string | null>} */
const fallback = new Map();

/** Several clusters may share an origin behind a reverse proxy. @param {string} name */
const keyOf = (name) => `caprock${location.pathname.replace(/\/*$/, "/")}${name}`;

/** @param {string} name */
export function stored(name) {
  try {
    return localStorage.getItem(keyOf(name));
  } catch {
    return fallback.get(name) ?? null;
  }
}

/** @param {string} name @param {string | null} value null removes the setting */
export function store(name, value) {
  try {
    if (value === null) localStorage.removeItem(keyOf(name));
    else localStorage.setItem(keyOf(name), value);
  } catch {
    fallback.set(name, value);
  }
}

// Line icons on a grid of 16 by 16.

import { h } from "../lib/dom.js";

const PATHS = {
  overview: "M2 2h5v6H2zM9 2h5v3H9zM9 7h5v7H9zM2 10h5v4H2z",
  jobs: "M8 1.5l6 3.2v6.6l-6 3.2-6-3.2V4.7zM2 4.7L8 8l6-3.3M8 8v6.5",
  tasks: "M2 3h12v10H2zM4.5 6.2l2 1.8-2 1.8M8.5 10h3",
  masters:
    "M8 1.8a2 2 0 1 0 0 4 2 2 0 0 0 0-4zM3.5 10.2a2 2 0 1 0 0 4 2 2 0 0 0 0-4zM12.5 10.2a2 2 0 1 0 0 4 2 2 0 0 0 0-4zM7 5.6l-2.5 4.8M9 5.6l2.5 4.8M5.5 12.2h5",
  agents: "M2 2.5h12V7H2zM2 9h12v4.5H2zM4.5 4.75h.5M4.5 11.25h.5",
  frameworks: "M8 2l6.5 3L8 8 1.5 5zM1.5 8L8 11l6.5-3M1.5 11L8 14l6.5-3",
  roles: "M7 3a5.5 5.5 0 1 0 6 6H7zM9.5 1.5v5h5a5 5 0 0 0-5-5z",
  teams:
    "M6 2.5a2.5 2.5 0 1 0 0 5 2.5 2.5 0 0 0 0-5zM1.5 13.5c0-4.7 9-4.7 9 0M11 3a2.3 2.3 0 0 1 0 4.3M12.3 10.2c1.3.6 2.2 1.7 2.2 3.3",
  usage: "M2 14h12M4 11.5v-3M8 11.5v-9M12 11.5v-6",
  events: "M1.5 8h3l2-5 3 10 2-5h3",
  volumes: "M2.5 4c0-2.7 11-2.7 11 0s-11 2.7-11 0v8c0 2.7 11 2.7 11 0V4M2.5 8c0 2.7 11 2.7 11 0",
  secrets: "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2M8 9.7v1.6",
  logs: "M2.5 3.5h11M2.5 6.5h7M2.5 9.5h11M2.5 12.5h5",
  search: "M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9zM10.5 10.5L14 14",
  theme: "M13.5 9.5A6 6 0 0 1 6.5 2.2a6 6 0 1 0 7 7.3z",
  keyboard: "M1.5 4h13v8h-13zM4 6.7h.2M6.6 6.7h.2M9.2 6.7h.2M11.8 6.7h.2M5 9.5h6",
  ok: "M8 1.5a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13zM5.2 8.2l2 2 3.6-4",
  info: "M8 1.5a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13zM8 7.5V11M8 5v.2",
  warning: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.4v.2",
  error: "M8 1.5a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13zM5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4",
  directory: "M1.5 3h4.5l1.5 2h7v8h-13z",
  file: "M3.5 1.5h6l3 3v10h-9zM9.5 1.5v3h3",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return h(
    "svg.icon",
    { viewBox: "0 0 16 16", "aria-hidden": "true" },
    h("path", { d: PATHS[name] }),
  );
}

export const logo = () =>
  h("img.logo", { src: new URL("logo.svg", import.meta.url).href, alt: "" });

// The frame around every page: navigation, search, connection state and login.

import { may } from "../lib/cluster.js";
import { h, submitted } from "../lib/dom.js";
import { redraw } from "../lib/redraw.js";
import { href } from "../lib/router.js";
import { logOut, session } from "../lib/session.js";
import { store, stored } from "../lib/storage.js";
import { teams } from "../lib/teams.js";
import { button, link, muted } from "./basics.js";
import { inform } from "./dialog.js";
import { icon, logo } from "./icons.js";
import { teamSwitcher } from "./teams.js";

/** @type {[import("./icons.js").IconName, string, string][]} */
const ENTRIES = [
  ["overview", "Overview", "o"],
  ["jobs", "Jobs", "j"],
  ["tasks", "Tasks", "t"],
  ["masters", "Masters", "q"],
  ["agents", "Agents", "a"],
  ["frameworks", "Frameworks", "f"],
  ["roles", "Roles", "r"],
  ["usage", "Usage", "u"],
  ["volumes", "Volumes", "v"],
  ["secrets", "Secrets", "s"],
  ["teams", "Teams", "m"],
  ["events", "Events", "e"],
  ["logs", "Master logs", "l"],
];
export const SECTIONS = ENTRIES.map(([name, label, key]) => ({
  name,
  label,
  key,
  link: href([name]),
}));

const shownSections = () =>
  SECTIONS.filter(
    ({ name }) => (name !== "logs" || may().read_logs) && (name !== "teams" || teams().length > 0),
  );

/** Applies the chosen theme, or that of the system. */
export function applyTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  document.documentElement.dataset.theme = stored("theme") ?? system;
}

function toggleTheme() {
  store("theme", document.documentElement.dataset.theme === "dark" ? "light" : "dark");
  redraw();
}

export function showShortcuts() {
  const shortcuts = [
    ["/", "Search this list"],
    ["s", "Search the cluster"],
    ["j k", "Select the next or previous row; Enter opens it"],
    ["[ ]", "Previous or next page"],
    ...shownSections().map(({ key, label }) => [`g ${key}`, `Go to ${label}`]),
  ];
  const rows = shortcuts.map(([keys, text]) => [
    h(
      "dt",
      null,
      keys.split(" ").map((key) => h("kbd", null, key)),
    ),
    h("dd", null, text),
  ]);
  inform("Keyboard shortcuts", h("dl.shortcuts", null, rows));
}

/** Whether a narrow screen shows the navigation. */
let isMenuOpen = false;

/** @param {boolean} isOpen */
function setMenu(isOpen) {
  isMenuOpen = isOpen;
  redraw();
}

/** @param {string} current @param {Quorum} [quorum] */
function sidebar(current, quorum) {
  return h(
    "aside.sidebar",
    null,
    h("a.brand", { href: href([]) }, logo(), "Caprock"),
    h(
      "button.menu",
      { "aria-expanded": String(isMenuOpen), onclick: () => setMenu(!isMenuOpen) },
      "Menu",
    ),
    h(
      "nav",
      { "aria-label": "Main", onclick: () => setMenu(false) },
      shownSections().map(({ name, label, link: target }) =>
        h(
          "a",
          { key: name, href: target, "aria-current": name === current && "page" },
          icon(name),
          label,
        ),
      ),
    ),
    h(
      "footer",
      null,
      h("button", { onclick: toggleTheme }, icon("theme"), "Switch theme"),
      h("button.needs-keyboard", { onclick: showShortcuts }, icon("keyboard"), "Shortcuts"),
      quorum && h("small", null, `Version ${quorum.version}`),
    ),
  );
}

/** @param {Event} event */
function search(event) {
  location.hash = href(["search"], { q: submitted(event).q });
  /** @type {HTMLFormElement} */ (event.currentTarget).reset();
}

function account() {
  const { principal, has_passwords } = session.info ?? {};
  if (!principal) return has_passwords && link("Log in", ["login"]);
  return [h("strong", null, principal), stored("session") && button("Log out", logOut, "small")];
}

/**
 * @param {Route} route
 * @param {Child} body
 * @param {{isLive: boolean, banner: Child}} connection
 * @param {Quorum} [quorum]
 */
export function shell(route, body, { isLive, banner }, quorum) {
  const label = "Search jobs, tasks, agents and frameworks";
  return h(
    "div.shell",
    null,
    sidebar(route.path[0] === "submit" ? "jobs" : (route.path[0] ?? "overview"), quorum),
    h(
      "div.content",
      null,
      h(
        "header.topbar",
        null,
        quorum?.cluster && h("strong.cluster.clipped", { title: quorum.cluster }, quorum.cluster),
        teamSwitcher(),
        h(
          "form.search",
          { role: "search", onsubmit: search },
          icon("search"),
          h("input", { id: "search", name: "q", placeholder: label, "aria-label": label }),
          h("kbd", null, "s"),
        ),
        quorum &&
          h(
            "span.with-icon",
            null,
            h("i.dot", { class: isLive ? "ok" : "error" }),
            isLive ? "Live" : "Not live",
            muted(`member ${quorum.member}`),
          ),
        h("span.with-icon", null, account()),
      ),
      h("div.banner", { role: "alert" }, banner),
      h("main.stack", { key: route.path.join("/"), class: !isLive && "stale" }, body),
    ),
  );
}

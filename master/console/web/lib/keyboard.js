// Keyboard shortcuts.

const SEQUENCE_MS = 1500;

/** @param {number} step */
function moveInList(step) {
  /** @type {HTMLElement[]} */
  const links = [...document.querySelectorAll("main tbody tr")].flatMap(
    (row) => row.querySelector("a") ?? [],
  );
  const row = document.activeElement?.closest("tr");
  const index = links.findIndex((link) => link.closest("tr") === row);
  links[index < 0 ? 0 : index + step]?.focus();
}

/** @param {string} selector */
const find = (selector) => /** @type {HTMLElement | null} */ (document.querySelector(selector));

/**
 * @param {{key: string, link: string}[]} destinations reached with `g` and their key
 * @param {() => void} showHelp
 */
export function installShortcuts(destinations, showHelp) {
  let prefixAt = 0;
  /** @type {Record<string, () => void>} */
  const actions = {
    "/": () => (find("main input[type=search]") ?? find("#search"))?.focus(),
    s: () => find("#search")?.focus(),
    j: () => moveInList(1),
    k: () => moveInList(-1),
    "[": () => find("main a[rel=prev]")?.click(),
    "]": () => find("main a[rel=next]")?.click(),
    "?": showHelp,
    g: () => {
      prefixAt = Date.now();
    },
  };
  addEventListener("keydown", (event) => {
    const target = /** @type {HTMLElement} */ (event.target);
    // AltGr, which some layouts need for the brackets, also reports Ctrl and Alt.
    const isModified = event.metaKey || event.ctrlKey || event.altKey;
    if ((isModified && !event.getModifierState("AltGraph")) || find("dialog[open]")) return;
    if (target.matches("input, textarea, select")) {
      if (event.key === "Escape" && !target.closest(".xterm")) target.blur();
      return;
    }
    const follows = Date.now() - prefixAt < SEQUENCE_MS;
    prefixAt = 0;
    const destination = follows && destinations.find(({ key }) => key === event.key);
    if (destination) location.hash = destination.link;
    else if (actions[event.key]) actions[event.key]();
    else return;
    event.preventDefault();
  });
}

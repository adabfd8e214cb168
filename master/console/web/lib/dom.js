// Describes elements as plain objects and updates the document to match. Updating in place keeps
// focus, selections and scroll positions during live updates. Strings always become text nodes.

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Node, VNode>} */
const rendered = new WeakMap();
/** The identity of each node among its siblings. @type {WeakMap<Node, string>} */
const identities = new WeakMap();

/**
 * Describes an element. Props are attributes, except for `on...` handlers, a `style` object, and
 * `key`: an element stays with its key when its siblings change, and is replaced when its key
 * changes. `content` is a node that other code manages, and replaces the children.
 * @param {string} selector a tag name with optional classes, such as `div.card.wide`
 * @param {Record<string, unknown> | null} [props]
 * @param {...Child} children
 * @returns {VNode}
 */
export function h(selector, props, ...children) {
  const [tag, ...classes] = selector.split(".");
  const names = [...classes, props?.class].filter(Boolean).join(" ");
  return { tag, props: { ...props, class: names || undefined }, children: flatten(children) };
}

/**
 * Gives each child an identity: its key, or else its position in the nested arrays. A child thus
 * keeps its identity when a list before it grows.
 * @param {Child} child
 * @param {Children} [found]
 */
function flatten(child, position = "", found = new Map()) {
  if (Array.isArray(child)) {
    for (const [index, inner] of child.entries()) flatten(inner, `${position}.${index}`, found);
  } else if (typeof child === "object" && child !== null) {
    const key = `key ${child.props.key}`;
    found.set(child.props.key === undefined || found.has(key) ? position : key, child);
  } else if (child || child === 0) {
    found.set(position, String(child));
  }
  return found;
}

/** The text of a description. @param {VNode | string} node @returns {string} */
export const textIn = (node) =>
  typeof node === "string" ? node : [...node.children.values()].map(textIn).join("");

/**
 * Makes the children of an element match a description.
 * @param {Element} parent
 * @param {Child} content
 */
export function patch(parent, content) {
  patchChildren(parent, flatten(content));
}

/** @param {Element} parent @param {Children} children */
function patchChildren(parent, children) {
  const kept = removeOutdated(parent, children);
  let next = parent.firstChild;
  for (const [identity, child] of children) {
    const node = kept.get(identity) ?? create(parent, child);
    identities.set(node, identity);
    if (typeof child !== "string") update(/** @type {HTMLElement} */ (node), child);
    else if (node.nodeValue !== child) setText(/** @type {Text} */ (node), child);
    // An element that is moved loses the focus, so the others move around it.
    if (node === next || node.contains(document.activeElement)) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** Returns the nodes that remain, by identity. @param {Element} parent @param {Children} children */
function removeOutdated(parent, children) {
  /** @type {Map<string | undefined, ChildNode>} */
  const kept = new Map();
  for (const node of [...parent.childNodes]) {
    const identity = identities.get(node);
    const child = identity === undefined ? undefined : children.get(identity);
    if (child !== undefined && fits(node, child)) {
      kept.set(identity, node);
      continue;
    }
    // When its row disappears, the focus stays in the table.
    const heir = node.contains(document.activeElement) && parent.closest("[tabindex]");
    if (heir instanceof HTMLElement) heir.focus({ preventScroll: true });
    node.remove();
  }
  return kept;
}

/** Replaces only the end that differs, which keeps a selection before it. @param {Text} node @param {string} text */
function setText(node, text) {
  const old = node.data;
  let same = text.startsWith(old) ? old.length : 0;
  while (same < old.length && old[same] === text[same]) same++;
  node.replaceData(same, old.length - same, text.slice(same));
}

/** @param {Node} node @param {VNode | string} child */
function fits(node, child) {
  if (typeof child === "string") return node instanceof Text;
  return rendered.get(node)?.tag === child.tag;
}

/** @param {Element} parent @param {VNode | string} child */
function create(parent, child) {
  if (typeof child === "string") return document.createTextNode("");
  const isSvg = child.tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag);
}

/** @param {HTMLElement} element @param {VNode} node */
function update(element, node) {
  if (rendered.get(element) === node) return;
  const old = rendered.get(element)?.props ?? {};
  rendered.set(element, node);
  // A select needs its options before its value.
  if (!node.props.content) patchChildren(element, node.children);
  for (const name of Object.keys({ ...old, ...node.props })) {
    if (name !== "key" && old[name] !== node.props[name]) setProp(element, name, node.props[name]);
  }
}

/** @param {HTMLElement} element @param {string} name @param {unknown} value */
function setProp(element, name, value) {
  if (name.startsWith("on")) {
    Reflect.set(element, name, value ?? null);
  } else if (name === "value") {
    if (Reflect.get(element, name) !== value) Reflect.set(element, name, value ?? "");
  } else if (name === "content") {
    if (value instanceof Node) element.replaceChildren(value);
  } else if (name === "style") {
    element.style.cssText = "";
    for (const [key, text] of Object.entries(value ?? {})) element.style.setProperty(key, text);
  } else if (value === undefined || value === null || value === false) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value === true ? "" : String(value));
  }
}

/** The fields of a form whose value is no longer the rendered one. @param {HTMLFormElement} form */
export function editedFields(form) {
  const fields = /** @type {HTMLInputElement[]} */ ([...form.elements]);
  return fields.filter((it) => it.name && it.value !== String(rendered.get(it)?.props.value ?? ""));
}

/** The value of the field that an event comes from. @param {Event} event */
export function fieldValue(event) {
  return /** @type {HTMLInputElement} */ (event.currentTarget).value;
}

/**
 * Keeps the browser from sending a form, and returns its fields.
 * @param {Event} event
 * @returns {Record<string, string>}
 */
export function submitted(event) {
  event.preventDefault();
  const data = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
  return Object.fromEntries([...data].map(([name, value]) => [name, String(value)]));
}

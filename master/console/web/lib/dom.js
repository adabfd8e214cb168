// Describes elements as plain objects and updates the document to match. Updating in place keeps
// focus, selections and scroll positions during live updates. Strings always become text nodes.

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Node, VNode>} */
const rendered = new WeakMap();

/**
 * Describes an element. Props are attributes, except for `on...` handlers, a `style` object, and
 * `key`: an element whose key changes is replaced instead of updated. `content` is a node that
 * other code manages, and replaces the children.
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
 * Absent children become empty text, so that their siblings keep their positions.
 * @param {Child} child
 * @returns {(VNode | string)[]}
 */
function flatten(child) {
  if (Array.isArray(child)) return child.flatMap(flatten);
  if (child === null || child === undefined || child === false) return [""];
  return [typeof child === "number" ? String(child) : child];
}

/** The text of a description. @param {VNode | string} node @returns {string} */
export const textIn = (node) =>
  typeof node === "string" ? node : node.children.map(textIn).join("");

/**
 * Makes the children of an element match a description.
 * @param {Element} parent
 * @param {Child} content
 */
export function patch(parent, content) {
  const children = flatten(content);
  for (const [index, child] of children.entries()) {
    const old = parent.childNodes[index];
    const node = old && fits(old, child) ? old : create(parent, child);
    if (typeof child !== "string") update(/** @type {HTMLElement} */ (node), child);
    else if (node.nodeValue !== child) setText(/** @type {Text} */ (node), child);
    if (!old) parent.append(node);
    else if (node !== old) old.replaceWith(node);
  }
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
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
  const old = rendered.get(node);
  return old?.tag === child.tag && old.props.key === child.props.key;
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
  if (!node.props.content) patch(element, node.children);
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

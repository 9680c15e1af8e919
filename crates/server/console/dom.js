// Builds elements and patches them into the page. Strings only ever become text nodes or attribute
// values, so keys and values cannot become markup.

const HANDLERS = /** @type {const} */ (["onclick", "oninput", "onsubmit", "onpointermove", "onpointerleave"]);

/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: any) => unknown)>} Props */

/** The `value` that a form control must show. @type {WeakMap<Node, string>} */
const values = new WeakMap();

/** @param {Child} child @returns {Node[]} */
function toNodes(child) {
  if (Array.isArray(child)) return child.flatMap(toNodes);
  return [child instanceof Node ? child : document.createTextNode(child || "")];
}

/** @template {HTMLElement | SVGElement} E @param {E} element @param {Props} props @param {Child[]} children */
function build(element, props, children) {
  for (const node of toNodes(children)) element.append(node);
  for (const [name, value] of Object.entries(props)) {
    if (value === false || value === null || value === undefined) continue;
    if (typeof value === "function") Reflect.set(element, name, value);
    // The Content-Security-Policy allows styles only through the CSS object model.
    else if (name === "style") element.style.cssText = String(value);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  if (typeof props.value === "string") {
    values.set(element, props.value);
    Reflect.set(element, "value", props.value);
  }
  return element;
}

/** An HTML element. @param {string} tag @param {Props} props @param {Child[]} children */
export const h = (tag, props, ...children) => build(document.createElement(tag), props, children);

/** An SVG element. @param {string} tag @param {Props} props @param {Child[]} children */
export const svg = (tag, props, ...children) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), props, children);

/** @param {HTMLElement | SVGElement} old @param {HTMLElement | SVGElement} next */
function patchElement(old, next) {
  // The user decides whether a <details> is open.
  const names = new Set([...old.getAttributeNames(), ...next.getAttributeNames()]);
  names.delete("open");
  for (const name of names) {
    const value = next.getAttribute(name);
    if (value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  for (const name of HANDLERS) Reflect.set(old, name, next[name]);
  patch(old, [...next.childNodes]);
  const value = values.get(next);
  if (value !== undefined && Reflect.get(old, "value") !== value) Reflect.set(old, "value", value);
}

/**
 * Makes `parent` show `content`. Elements are reused by position unless their `data-key` differs,
 * so focus, selection and scrolling survive each poll.
 * @param {Element} parent @param {Child} content
 */
export function patch(parent, content) {
  const [nodes, olds] = [toNodes(content), [...parent.childNodes]];
  nodes.forEach((next, at) => {
    const old = olds[at];
    if (!old) parent.append(next);
    else if (old instanceof Text && next instanceof Text) {
      if (old.data !== next.data) old.data = next.data;
    } else if (isElement(old) && isElement(next) && old.tagName === next.tagName && old.dataset.key === next.dataset.key) {
      patchElement(old, next);
    } else old.replaceWith(next);
  });
  for (const old of olds.slice(nodes.length)) old.remove();
}

/** @param {Node} node @returns {node is HTMLElement | SVGElement} */
const isElement = (node) => node instanceof HTMLElement || node instanceof SVGElement;

let draw = () => {};

/** Sets the function that draws the whole page. @param {() => void} page */
export function mount(page) {
  draw = page;
  draw();
}

/** Draws the page again after a change of state. */
export const redraw = () => draw();

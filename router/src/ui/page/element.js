// Creates elements without parsing HTML, so that names chosen by users can't inject markup.

const SVG = 'http://www.w3.org/2000/svg';
const DRAWN = new Set(['svg', 'g', 'path', 'circle', 'rect', 'text', 'title', 'svg:a']);

/** @type {(child: unknown) => boolean} */
const isThere = (child) => child !== undefined && child !== null && child !== false;

/** @type {(content: unknown[]) => unknown[]} */
const flattened = (content) => content.flat(Infinity).filter(isThere);

/**
 * Creates an element. Attributes and children that are undefined, null or false are left out.
 * @type {(tag: string, attributes?: ui.Attributes, ...children: ui.Content[]) => ui.Tag}
 */
export function el(tag, attributes = {}, ...children) {
  const element = DRAWN.has(tag) ? document.createElementNS(SVG, tag.replace('svg:', '')) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (isThere(value)) element.setAttribute(name, value === true ? '' : String(value));
  }
  element.append(.../** @type {(ui.Tag | string)[]} */ (flattened(children)));
  return element;
}

/**
 * Updates the children of `place`. Existing nodes are changed rather than replaced, so that focus, selection and scroll positions are
 * kept. Nodes with `data-key` are recognized when they move.
 * @type {(place: ui.Tag, ...wanted: (ui.Tag | ui.Tag[] | ui.Absent)[]) => void}
 */
export function show(place, ...wanted) {
  const focused = /** @type {ui.Tag | null} */ (document.activeElement);
  arrange(place, /** @type {ui.Tag[]} */ (flattened(wanted)));
  // A moved node loses the focus.
  if (focused !== document.activeElement && place.contains(focused)) focused?.focus({ preventScroll: true });
}

/** @type {(place: Element, wanted: ui.Child[]) => void} */
function arrange(place, wanted) {
  /** @type {Map<string, ui.Child>} */
  const byKey = new Map();
  for (const child of /** @type {HTMLCollectionOf<ui.Tag>} */ (place.children)) {
    if (child.dataset.key) byKey.set(child.dataset.key, child);
  }
  /** @type {ui.Child | null} */
  let at = place.firstChild;
  for (const next of wanted) {
    const key = next.dataset?.key;
    /** @type {ui.Child | null | undefined} */
    const present = key ? byKey.get(key) : at?.dataset?.key ? null : at;
    if (present?.nodeName !== next.nodeName) {
      place.insertBefore(next, at);
      continue;
    }
    if (present === at) at = at.nextSibling;
    else place.insertBefore(present, at);
    if (present.nodeType !== Node.TEXT_NODE) change(/** @type {Element} */ (present), /** @type {Element} */ (next));
    else if (present.nodeValue !== next.nodeValue) present.nodeValue = next.nodeValue;
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

/** @type {(present: Element, next: Element) => void} */
function change(present, next) {
  for (const { name } of [...present.attributes]) {
    if (!next.hasAttribute(name)) present.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (present.getAttribute(name) !== value) present.setAttribute(name, value);
  }
  arrange(present, [...next.childNodes]);
}

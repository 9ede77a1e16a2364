// Creates elements without parsing HTML, so that names chosen by users can't inject markup.

const SVG = 'http://www.w3.org/2000/svg';
const DRAWN = new Set(['svg', 'g', 'path', 'circle', 'rect', 'text', 'title', 'svg:a']);

const isThere = (child) => child !== undefined && child !== null && child !== false;

/** Creates an element. Attributes and children that are undefined, null or false are left out. */
export function el(tag, attributes = {}, ...children) {
  const element = DRAWN.has(tag) ? document.createElementNS(SVG, tag.replace('svg:', '')) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (isThere(value)) element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...children.flat(Infinity).filter(isThere));
  return element;
}

/**
 * Updates the children of `place`. Existing nodes are changed rather than replaced, so that focus, selection and scroll positions are
 * kept. Nodes with `data-key` are recognized when they move.
 */
export function show(place, ...wanted) {
  const focused = document.activeElement;
  arrange(place, wanted.flat(Infinity).filter(isThere));
  // A moved node loses the focus.
  if (focused !== document.activeElement && place.contains(focused)) focused.focus({ preventScroll: true });
}

function arrange(place, wanted) {
  const byKey = new Map();
  for (const child of place.children) {
    if (child.dataset.key) byKey.set(child.dataset.key, child);
  }
  let at = place.firstChild;
  for (const next of wanted) {
    const key = next.dataset?.key;
    const present = key ? byKey.get(key) : at?.dataset?.key ? null : at;
    if (present?.nodeName !== next.nodeName) {
      place.insertBefore(next, at);
      continue;
    }
    if (present === at) at = at.nextSibling;
    else place.insertBefore(present, at);
    change(present, next);
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

function change(present, next) {
  if (present.nodeType === Node.TEXT_NODE) {
    if (present.data !== next.data) present.data = next.data;
    return;
  }
  for (const { name } of [...present.attributes]) {
    if (!next.hasAttribute(name)) present.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (present.getAttribute(name) !== value) present.setAttribute(name, value);
  }
  arrange(present, [...next.childNodes]);
}

// Returns the faults of the page's layout as texts: boxes that overlap, and text that leaves its box.

/** @type {string[]} */
const faults = [];
/** @type {(selector: string, root?: ParentNode) => Element[]} */
const all = (selector, root = document) => [...root.querySelectorAll(selector)];
/** @type {(element: Element) => DOMRect} */
const area = (element) => element.getBoundingClientRect();
/** @type {(element: Element) => string} */
const called = (element) => element.getAttribute('aria-label') ?? element.textContent.slice(0, 60);
/** @type {(a: DOMRect, b: DOMRect) => boolean} */
const overlap = (a, b) => a.left < b.right - 1 && b.left < a.right - 1 && a.top < b.bottom - 1 && b.top < a.bottom - 1;
/** @type {(a: DOMRect, b: DOMRect) => boolean} */
const holds = (a, b) => b.left >= a.left - 1 && b.right <= a.right + 1 && b.top >= a.top - 1 && b.bottom <= a.bottom + 1;

/** @type {(elements: Element[], areaOf: (element: Element) => DOMRect) => void} */
function apart(elements, areaOf) {
  const areas = elements.map(areaOf);
  for (const [index, one] of areas.entries()) {
    for (const [before, other] of areas.slice(0, index).entries()) {
      if (overlap(one, other)) faults.push(`overlap: ${called(elements[index])} | ${called(elements[before])}`);
    }
  }
}

/** @type {(element: Element) => DOMRect} */
const outline = (element) => area(element.querySelector('rect') ?? element);
const drawn = all('#drawing .box, #drawing .label');
apart([...drawn, ...all('#drawing .frame text')], outline);
apart(all('#drawing .frame'), outline);
apart(all('section, aside, .figures a'), area);
apart(all('article, .tiles a, nav a, search, #live'), area);

for (const one of [...drawn, ...all('#drawing .frame')]) {
  if (!holds(area(/** @type {Element} */ (document.getElementById('drawing'))), outline(one))) faults.push(`cut off: ${called(one)}`);
  for (const text of all('text', one)) {
    if (!holds(outline(one), area(text))) faults.push(`text leaves its box: ${text.textContent}`);
    if (area(text).height < 8) faults.push(`text is too small: ${text.textContent}`);
  }
}
for (const frame of all('#drawing .frame')) {
  const crossing = all('#drawing .box').filter((box) => overlap(outline(frame), outline(box)) && !holds(outline(frame), outline(box)));
  faults.push(...crossing.map((box) => `on the edge of a group: ${called(box)}`));
}

for (const one of all('html, body > header, section, aside, article, .scrolls, .figures a, .tiles a, td')) {
  if (one.scrollWidth > one.clientWidth + 1) faults.push(`too wide: ${one.tagName} ${called(one)}`);
}
// @ts-expect-error: WebDriver runs this file as the body of a function.
return faults;

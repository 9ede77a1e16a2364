// Parts that all views are made of.

import { el } from './element.js';
import { count, sign } from './words.js';

/** Number of rows that are shown on a narrow screen until the user expands a list. */
const MAX_NARROW = 5;
/** Number of hosts that are named for one reason. */
const MAX_NAMED = 8;

/** @type {(title: string, ...content: ui.Content[]) => ui.Tag} */
export const section = (title, ...content) => el('section', { 'data-key': title, 'aria-label': title }, el('h2', {}, title), content);

/** @type {(...text: ui.Content[]) => ui.Tag} */
export const notice = (...text) => el('p', { class: 'notice' }, text);

/** @type {(...text: ui.Content[]) => ui.Tag} */
export const alert = (...text) => el('p', { class: 'alert' }, sign('warn'), el('span', {}, text));

/**
 * Section with the first rows that match the filter, or all after it was expanded.
 * @template {ui.Searchable} T
 * @param {ui.Page<unknown>} page
 * @param {string} title
 * @param {T[]} rows
 * @param {(rows: T[]) => ui.Content} drawn
 * @param {{ max?: number, empty?: ui.Content, above?: ui.Content, error?: string }} [options]
 */
export function list(page, title, rows, drawn, { max = 25, empty = 'None.', above, error } = {}) {
  const found = rows.filter(page.is);
  const shown = page.isWhole(title) ? found : found.slice(0, page.isNarrow ? Math.min(max, MAX_NARROW) : max);
  return section(title,
    error && alert(error),
    above,
    found.length > 0 ? el('div', { class: 'scrolls' }, drawn(shown)) : !error && notice(rows.length ? 'Nothing matches the filter.' : empty),
    shown.length < found.length && el('button', { type: 'button', class: 'more', 'data-all': title }, `Show all ${found.length.toLocaleString('en')}`));
}

/**
 * Shown instead of a view whose data of all hosts has not arrived.
 * @type {(title: string, part: { error?: string }) => ui.Tag}
 */
export const pending = (title, { error }) => section(title, error ? alert(error) : notice('Asking the hosts …'));

/** @type {(names: (string | undefined)[], max?: number) => string} */
export const some = (names, max = MAX_NAMED) =>
  names.length > max ? `${names.slice(0, max).join(', ')} and ${count(names.length - max, 'other')}` : names.join(', ');

/**
 * Names the hosts whose `things` are missing, by their reasons.
 * @type {(things: string, reasons?: api.Reasons) => ui.Tag[]}
 */
export function missing(things, reasons) {
  const hosts = Map.groupBy(Object.keys(reasons ?? {}), (host) => reasons?.[host]);
  return [...hosts].map(([why, names]) =>
    alert(`${things} of `, el('b', { title: names.join(', ') }, some(names)), ` may be missing: ${why}.`));
}

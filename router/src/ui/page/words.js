// Formats figures and states.

import { el } from './element.js';

/** Content of empty cells. */
export const NONE = '–';
const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
/** @type {[unit: string, seconds: number][]} */
const SPANS = [['day', 86400], ['h', 3600], ['min', 60], ['s', 1]];
const collator = new Intl.Collator('en', { numeric: true });

/**
 * Sorts h2 before h10.
 * @type {(a: string, b: string) => number}
 */
export const inOrder = (a, b) => collator.compare(a, b);

/** @type {(number: number, one: string, many?: string) => string} */
export const count = (number, one, many = `${one}s`) => `${number.toLocaleString('en')} ${number === 1 ? one : many}`;

/** @type {(number: number) => string} */
export function octets(number) {
  let unit = 0;
  while (number >= 1000 && unit < UNITS.length - 1) {
    number /= 1024;
    unit += 1;
  }
  return `${number.toFixed(unit > 0 && number < 100 ? 1 : 0)} ${UNITS[unit]}`;
}

/** @type {(ms: number) => string} */
export const milliseconds = (ms) => `${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms`;

/** @type {(seconds: number) => string} */
export function span(seconds) {
  const [unit, length] = SPANS.find(([, length]) => seconds >= length) ?? SPANS[SPANS.length - 1];
  const number = Math.floor(seconds / length);
  return unit === 'day' ? count(number, unit) : `${number} ${unit}`;
}

/** @type {(seconds?: number) => string} */
export const lasts = (seconds) => seconds === undefined ? '' : ` for ${span(seconds)}`;

/** @type {(port: number, several: number | undefined, proto: api.Proto) => string} */
export const portWords = (port, several, proto) => `${port}${several && several > 1 ? `-${port + several - 1}` : ''}${proto === 'udp' ? '/udp' : ''}`;

/**
 * Returns the ways to type a port into the filter.
 * @type {(port: number | string, proto: api.Proto) => string[]}
 */
export const portNames = (port, proto) => [`${port}`, `${port}/${proto}`];

/**
 * Formats a time, with the date unless it is today.
 * @type {(ms: number) => string}
 */
export function moment(ms) {
  const time = new Date(ms);
  const clock = time.toLocaleTimeString('en-GB');
  return time.toDateString() === new Date().toDateString() ? clock : `${time.toLocaleDateString('en-CA')} ${clock}`;
}

// States differ by shape as well as colour.
const SHAPES = {
  good: 'M8 1a7 7 0 1 0 0 14A7 7 0 0 0 8 1Zm-1.100 10L3.700 7.900l1.300-1.300 1.900 1.800 4.200-4.300 1.300 1.300Z',
  warn: 'M8 1 .6 14.500h14.800ZM7.100 6h1.800v4.500H7.100Zm0 5.600h1.800v1.700H7.100Z',
  bad: 'M5 1 1 5v6l4 4h6l4-4V5l-4-4Zm.6 3.300L8 6.700l2.400-2.400 1.300 1.300L9.300 8l2.400 2.400-1.300 1.300L8 9.300l-2.400 2.400-1.300-1.300L6.700 8 4.300 5.600Z',
  rest: 'M8 1a7 7 0 1 0 0 14A7 7 0 0 0 8 1ZM5.200 4.800h1.900v6.400H5.200Zm3.700 0h1.900v6.400H8.900Z',
  plain: 'M8 5a3 3 0 1 0 0 6 3 3 0 0 0 0-6Z',
};

/** @type {(kind: ui.Kind) => ui.Tag} */
export const shape = (kind) => el('path', { class: kind, d: SHAPES[kind] });

/**
 * Icon, hidden for screen readers, because a word beside it says the same.
 * @type {(kind: ui.Kind) => ui.Tag}
 */
export const sign = (kind) => el('svg', { class: 'sign', viewBox: '0 0 16 16', 'aria-hidden': 'true' }, shape(kind));

/**
 * Icon with its word.
 * @type {(kind: ui.Kind, ...words: ui.Content[]) => ui.Tag}
 */
export const told = (kind, ...words) => el('span', { class: `told ${kind}` }, sign(kind), ' ', ...words);

/**
 * Command that is copied by a click. The page never runs commands.
 * @type {(text: string) => ui.Tag}
 */
export const command = (text) =>
  el('button', { type: 'button', class: 'command', 'data-copy': text, title: 'Copy this command' }, text);

/**
 * Tag for a command's template, which quotes each value for a shell.
 * @type {(constants: TemplateStringsArray, ...values: (string | number)[]) => string}
 */
export const shell = (constants, ...values) => String.raw(constants, ...values.map(String).map((value) =>
  (/^[\w./:,@%+-]*$/.test(value) ? value : `\x27${value.replace(/[\x27\\]/g, '\x27\\$&\x27')}\x27`)));

/**
 * Name that filters the page by a click.
 * @type {(text: string, label?: string) => ui.Tag}
 */
export const name = (text, label = text) =>
  el('button', { type: 'button', class: 'name', 'data-only': text, title: `Filter by ${text}` }, label);

/**
 * Table whose rows are arrays of cells; the first cell is the row's header. The caption is visible only if it `tells` more than
 * the heading above it.
 * @type {(caption: string, heads: string[], rows: { key?: string, cells: ui.Content[] }[], tells?: boolean) => ui.Tag}
 */
export function table(caption, heads, rows, tells = false) {
  // On narrow screens, the table is displayed as a list, and some browsers would then drop its roles.
  /** @type {(key: string | undefined, cells: ui.Tag[]) => ui.Tag} */
  const row = (key, cells) => el('tr', { role: 'row', 'data-key': key }, cells);
  const head = heads.map((text) => el('th', { role: 'columnheader', scope: 'col' }, text));
  const body = rows.map(({ key, cells }) => row(key, cells.map((cell, index) => index === 0
    ? el('th', { role: 'rowheader', scope: 'row' }, cell)
    : el('td', { role: 'cell', class: cell === NONE && 'none', 'data-head': heads[index] }, cell))));
  return el('table', { role: 'table' }, el('caption', { class: !tells && 'unseen' }, caption),
    el('thead', { role: 'rowgroup' }, row(undefined, head)), el('tbody', { role: 'rowgroup' }, body));
}

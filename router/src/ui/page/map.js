// The view of the map: the drawing, and beside it the list of arrows or the details of the selection.

import { changed, parameter } from './address.js';
import { arrowAddress, drawing } from './drawing.js';
import { el } from './element.js';
import { GROUPS, byState, fullName, graph, isBad } from './graph.js';
import { alert, missing, notice, pending, some } from './section.js';
import { command, count, inOrder, milliseconds, octets, portWords, sign, told } from './words.js';

/** Number of rows that are shown until the user expands a list. */
const MAX_ROWS = 12;
const MAX_NARROW = 6;
/** On a narrow screen the arrows point down, unless more boxes than this would make the rows very long. */
const MAX_DOWN = 20;
const ZOOM_STEP = 1.3;
/** Most steps in each direction. */
const MAX_ZOOM = 4;
/** @type {Record<api.ArrowState, ui.State>} */
const STATES = { refused: ['bad', 'Refused'], failing: ['bad', 'Failing'], 'no-rule': ['warn', 'No rule'], allowed: ['good', 'Allowed'], ended: ['plain', 'Ended'] };
/** @type {ui.Lookup<ui.Kind>} */
const REPLICAS = { ready: 'good', failing: 'bad', lost: 'bad', stopped: 'warn', draining: 'rest' };

/** @type {(arrow: ui.Arrow | ui.Line) => ui.State} */
const stateOf = ({ state }) => STATES[state] ?? ['plain', state];
/** @type {(text: string) => string} */
const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;

/**
 * Large clusters are asked less often, but before their hosts stop measuring.
 * @type {(map: api.Map) => number}
 */
export function mapPause(map) {
  const containers = map.boxes.reduce((sum, box) => sum + box.containers.length, 0);
  return Math.min(10_000, Math.max(map.measuring ? 1100 : 2000, containers * 10));
}

/** @type {(page: ui.Page<api.Map>) => ui.Content} */
export function mapView(page) {
  const map = page.part.data;
  if (!map) return pending('Map', page.part);

  const focus = parameter('group');
  const shown = graph(map, page.isFiltered && page.is, focus);
  const selected = parameter('arrow') ?? parameter('box');
  return [
    el('section', { 'data-key': 'map', class: 'board', 'aria-label': 'Map' },
      el('header', {}, title(shown, focus), legend(), zoomLinks()),
      el('div', { class: 'alerts' }, missing('Connections', map.missing), omitted(shown.omitted)),
      pane(page, shown, selected)),
    el('aside', { 'data-key': 'details', id: 'details', tabindex: -1, 'aria-label': 'Details' },
      el('div', { 'data-key': selected ?? 'all' }, selected ? selection(page, shown, selected) : summary(page, map, shown))),
  ];
}

/** @type {(shown: ui.Graph, focus?: string) => ui.Tag} */
function title({ all }, focus) {
  if (!focus) return el('h2', {}, 'Applications');
  const group = [...all.values()].find((box) => box.groupId === focus)?.group;
  return el('h2', {}, el('a', { href: changed({ group: undefined, arrow: undefined, box: undefined }), 'data-focus': 'details' }, 'Applications'), ' / ', group?.name ?? 'not running');
}

const zoomLevel = () => Math.max(-MAX_ZOOM, Math.min(MAX_ZOOM, Number(parameter('zoom')) || 0));

function zoomLinks() {
  /** @type {(text: string, label: string, level: number) => ui.Tag} */
  const link = (text, label, level) => el('a', { href: changed({ zoom: level ? String(level) : undefined }), 'aria-label': label, title: label }, text);
  return el('div', { class: 'zoom' }, link('−', 'Zoom out', zoomLevel() - 1), link('Reset', 'Reset the zoom', 0), link('+', 'Zoom in', zoomLevel() + 1));
}

const legend = () => el('ul', { class: 'legend', 'aria-label': 'Legend' },
  [['allowed', 'connections'], ['no-rule', 'no rule'], ['refused', 'refused or failing']].map(([state, text]) => el('li', { class: state }, text)));

/** @type {(counts: ui.Drawn['omitted']) => ui.Content} */
const omitted = ({ boxes, lines }) => (boxes > 0 || lines > 0) &&
  alert(`Too many to draw: ${count(boxes, 'box', 'boxes')} and ${count(lines, 'arrow')} are left out. Use the filter, or open a group.`);

/** @type {(page: ui.Page<unknown>, shown: ui.Graph, selected?: string) => ui.Tag} */
function pane(page, shown, selected) {
  /** @type {(content: ui.Content, isBusy?: boolean) => ui.Tag} */
  const place = (content, isBusy) => el('div', { id: 'pane', 'aria-busy': isBusy && 'true', tabindex: 0, role: 'group', 'aria-label': 'Drawing; the arrow keys scroll it' }, content);
  if (shown.boxes.length === 0) {
    return place(shown.all.size ? notice('Nothing matches.') : notice('No containers. To start one: ', command('docker run -d --network weft --name web nginx')));
  }

  // The pane exists by the time that the first positions arrive.
  const present = document.getElementById('pane');
  if (!present) requestAnimationFrame(page.redraw);
  const room = [(present?.offsetWidth ?? 0) - 16, present?.offsetHeight ?? 0];
  const down = page.isNarrow && shown.boxes.length <= MAX_DOWN;
  const { picture, error, isBusy } = drawing(shown, { selected, room, zoom: ZOOM_STEP ** zoomLevel(), down, redraw: page.redraw });
  return place(error ? alert(`The map can't be drawn: ${error}`) : picture, isBusy);
}

/** @type {<T>(page: ui.Page<unknown>, key: string, all: T[], drawn: (row: T) => ui.Tag) => ui.Content} */
function rows(page, key, all, drawn) {
  const shown = page.isWhole(key) ? all : all.slice(0, page.isNarrow ? MAX_NARROW : MAX_ROWS);
  return [
    el('ul', { class: 'rows' }, shown.map(drawn)),
    shown.length < all.length && el('button', { type: 'button', class: 'more', 'data-all': key }, `Show all ${all.length.toLocaleString('en')}`),
  ];
}

/** @type {(page: ui.Page<unknown>, key: string, lines: ui.Line[]) => ui.Content} */
const lineRows = (page, key, lines) => rows(page, key, lines.toSorted((a, b) => byState(a, b) || inOrder(a.id, b.id)), (line) =>
  el('li', { 'data-key': line.id }, el('a', { href: arrowAddress(line.id), 'data-focus': 'details', class: line.state },
    sign(stateOf(line)[0]), el('span', {}, `${fullName(line.from)} → ${fullName(line.to)}`), el('small', {}, `${line.ports} · ${line.text}`))));

/** @type {(page: ui.Page<unknown>, map: api.Map, shown: ui.Graph) => ui.Content} */
const summary = (page, map, { allLines }) => [
  el('h2', {}, 'Connections'),
  allLines.length ? lineRows(page, 'arrows', allLines) : notice(map.measuring ? 'Measuring …' : 'None seen in the last minute, while the map was open.'),
  el('p', { class: 'fine' }, sentence(map.unseen)),
];

/** @type {(page: ui.Page<unknown>, shown: ui.Graph, id: string) => ui.Content} */
function selection(page, shown, id) {
  const box = shown.all.get(id);
  // An arrow gets another id when it begins or ceases to work.
  const line = shown.allLines.find((one) => one.id === id) ?? shown.allLines.find((one) => `${one.id} !` === id || one.id === `${id} !`);
  return [
    el('a', { class: 'back', href: arrowAddress(undefined), 'data-focus': 'details' }, '← All connections'),
    box ? boxDetails(page, shown, box) : line ? lineDetails(page, line) : notice('It is no longer on the map.'),
  ];
}

/** @type {(page: ui.Page<unknown>, shown: ui.Graph, box: ui.Application) => ui.Content} */
const boxDetails = (page, { allLines }, box) => [
  el('h2', {}, fullName(box)),
  notice([box.group && GROUPS[box.group.kind] && `${GROUPS[box.group.kind]} ${box.group.name}`, ...box.services.map((name) => `service ${name}`), box.text].filter(Boolean).join(' · ')),
  rows(page, `replicas ${box.id}`, box.containers, ({ name, host, ip, state, cause }) => el('li', { 'data-key': ip },
    el('div', {}, sign(REPLICAS[state] ?? 'plain'), el('span', {}, name), el('small', {}, `${state} on ${host} · ${cause ?? ip}`)))),
  el('h3', {}, 'Connections'),
  lineRows(page, `arrows ${box.id}`, allLines.filter(({ from, to }) => from.id === box.id || to.id === box.id)),
];

/** @type {(page: ui.Page<unknown>, line: ui.Line) => ui.Content} */
const lineDetails = (page, line) => [
  el('h2', {}, `${fullName(line.from)} → ${fullName(line.to)}`),
  rows(page, `parts ${line.id}`, line.parts, (arrow) => arrowDetails(arrow, line.from.kind === 'group' || line.to.kind === 'group')),
];

/**
 * `isNamed`: the line joins the arrows of several boxes.
 * @type {(arrow: ui.Arrow, isNamed: boolean) => ui.Tag}
 */
function arrowDetails(arrow, isNamed) {
  const [kind, word] = stateOf(arrow);
  /** @type {(names: string[], otherwise: string) => string} */
  const hosts = (names, otherwise) => names.length ? some(names) : otherwise;
  const hasRates = !isBad(arrow) && arrow.sent_per_sec !== null;
  const isTcp = !isBad(arrow) && arrow.proto === 'tcp';
  const facts = [
    ['From hosts', hosts(arrow.from_hosts, arrow.client.kind === 'clients' ? 'outside' : 'unknown')],
    ['To hosts', hosts(arrow.to_hosts, arrow.server.kind === 'servers' ? 'outside' : 'unknown')],
    arrow.through.length > 0 && [arrow.server.kind === 'servers' ? 'Addresses' : 'Through', arrow.through.join(', ')],
    isBad(arrow) && arrow.attempts > 0 && ['Attempts', arrow.attempts.toLocaleString('en')],
    isTcp && arrow.attempts > 0 && ['Failed attempts', arrow.attempts.toLocaleString('en')],
    (!isBad(arrow) || arrow.open > 0) && ['Open', `${arrow.open.toLocaleString('en')}${hasRates ? `, and ${arrow.new_per_sec} new/s` : ''}`],
    hasRates && ['Sent', `${octets(arrow.sent_per_sec)}/s`],
    hasRates && ['Received', `${octets(arrow.received_per_sec)}/s`],
    isTcp && ['Round trip', arrow.rtt_ms === null ? 'unknown' : milliseconds(arrow.rtt_ms)],
    isTcp && ['Retransmitted', count(arrow.retransmits, 'segment')],
  ];
  const symptom = arrow.attempts > 0 ? 'The attempts get no connection' : 'The server does not answer';
  const failure = arrow.cause ? `${arrow.cause}.` : `${symptom}. The cause is unknown, but no policy of weft refuses this.`;
  return el('li', { 'data-key': `${arrow.from} ${arrow.to} ${arrow.port} ${arrow.proto} ${arrow.state}`, class: 'arrow' },
    isNamed && el('h3', {}, `${fullName(arrow.client)} → ${fullName(arrow.server)}`),
    el('p', { class: `verdict ${kind}` }, told(kind, el('b', {}, `${word}: port ${portWords(arrow.port, 1, arrow.proto)}`)), el('span', {}, arrow.state === 'failing' ? failure : sentence(arrow.reason))),
    el('dl', {}, facts.filter((fact) => fact !== false).map(([term, value]) => [el('dt', {}, term), el('dd', {}, value)])),
    arrow.rules.length > 0 && [el('h4', {}, 'Rule'), arrow.rules.map((rule) => el('code', {}, rule))],
    arrow.allow.length > 0 && [el('h4', {}, 'To allow it'), arrow.allow.map(command)],
    arrow.why && [el('h4', {}, 'To check its path'), command(arrow.why)]);
}

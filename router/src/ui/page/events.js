// List of events, latest first.

import { parameter } from './address.js';
import { el } from './element.js';
import { list, missing } from './section.js';
import { moment, sign } from './words.js';

/** Limit for events on the page. `weft events` has more. */
const MAX_EVENTS = 1000;
/** @type {ui.Lookup<ui.Kind>} */
const KINDS = {
  'node-down': 'bad', 'node-suspected': 'warn', 'node-up': 'good', 'node-joined': 'good', 'node-removed': 'plain',
  'backend-failing': 'bad', 'backend-ready': 'good', 'backend-draining': 'rest',
  'service-down': 'bad', 'crash-loop': 'bad', 'stopped-on-purpose': 'rest',
  started: 'good', stopped: 'rest', 'warning-ended': 'good', 'kernel-restored': 'warn', 'policy-refused': 'warn', tapped: 'warn',
  'path-changed': 'plain', 'carrier-changed': 'plain', 'container-attached': 'plain', 'container-detached': 'plain',
  'service-created': 'plain', 'service-changed': 'plain', 'service-removed': 'plain',
};

/** @type {api.Event[]} */
let stored = [];
/**
 * Last event number of each host, after which the next answer starts.
 * @type {Record<string, number>}
 */
export const last = {};

/**
 * Sorts as the daemon does: an event can't be later than its host's next one.
 * @type {(events: api.Event[]) => api.Event[]}
 */
function merge(events) {
  /** @type {Record<string, number>} */
  const next = {};
  const timed = events.sort((a, b) => b.seq - a.seq).map((event) => {
    next[event.node_id] = Math.min(next[event.node_id] ?? Infinity, event.time_ms);
    return { event, time: next[event.node_id] };
  });
  return timed.reverse().sort((a, b) => a.time - b.time).map(({ event }) => event);
}

/**
 * Adds new events, and returns all in the order in which they happened.
 * @type {(events: api.Event[]) => api.Event[]}
 */
export function add(events) {
  const known = new Set(stored.map((event) => `${event.node_id} ${event.seq}`));
  const fresh = events.filter((event) => !known.has(`${event.node_id} ${event.seq}`));
  for (const { node_id: node, seq } of fresh) last[node] = Math.max(last[node] ?? 0, seq);
  if (fresh.length) stored = merge([...stored, ...fresh]).slice(-MAX_EVENTS);
  return stored;
}

/** @type {(page: ui.Page<unknown>) => ui.Content} */
export function eventsView(page) {
  const own = page.cluster.status?.node;
  const rows = page.events.filter((event) => parameter('all') || event.node_id === own).map((event) => ({ ...event, words: [event.node, event.event, event.text, ...Object.values(event.fields ?? {})] }));
  const above = [
    el('button', { type: 'button', class: 'choice', role: 'switch', 'aria-checked': String(Boolean(parameter('all'))), 'data-toggle': 'all' }, 'From all hosts'),
    missing('Events', page.cluster.missingEvents),
  ];
  return list(page, 'Events', rows.reverse(), eventList, { max: 60, empty: 'No events yet.', above, error: page.cluster.failed.events });
}

/**
 * Events with other codes are warnings.
 * @type {(events: api.Event[]) => ui.Tag}
 */
export const eventList = (events) => el('ol', { class: 'log' }, events.map((event) =>
  el('li', { 'data-key': `${event.node_id} ${event.seq}` },
    sign(KINDS[event.event] ?? 'warn'),
    el('p', {}, event.text),
    el('small', {}, el('time', { datetime: new Date(event.time_ms).toISOString() }, moment(event.time_ms)), ` on ${event.node}`))));

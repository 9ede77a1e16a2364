// The overview. It fits one screen, so each of its lists is cut and links to the whole one.

import { el } from './element.js';
import { eventList } from './events.js';
import { hostTiles } from './hosts.js';
import { alert, notice, section } from './section.js';
import { allWarnings, warningItem } from './warnings.js';
import { count, sign } from './words.js';

const MAX = { warnings: 3, hosts: 20, events: 5 };
const MAX_NARROW = { warnings: 1, hosts: 4, events: 0 };

/** @type {(href: string, text: string) => ui.Tag} */
const more = (href, text) => el('a', { class: 'more', href }, text);

/** @type {(page: ui.Page<api.HostStatus[]>) => ui.Content} */
export function overview(page) {
  const { cluster, events, isNarrow } = page;
  const max = isNarrow ? MAX_NARROW : MAX;
  return [
    headline(page, max.warnings),
    figures(cluster),
    el('div', { class: 'columns' },
      section('Hosts', hostTiles(cluster.hosts.slice(0, max.hosts)),
        more('/hosts', cluster.hosts.length > max.hosts ? `All ${cluster.hosts.length} hosts` : 'Paths and traffic')),
      max.events > 0 && section('Latest events',
        events.length ? eventList(events.slice(-max.events).reverse()) : notice('No events yet.'), more('/events', 'All events'))),
  ];
}

/** @type {(page: ui.Page<api.HostStatus[]>, max: number) => ui.Tag} */
function headline(page, max) {
  const { data, error } = page.part;
  const warnings = allWarnings(page);
  const calm = data ? 'No host has a warning' : 'This host has no warning';
  const rest = warnings.length - max;
  return el('section', { id: 'headline', class: warnings[0]?.kind ?? 'good', 'aria-label': 'Warnings' },
    el('ul', { class: 'warnings' }, warnings.length
      ? warnings.slice(0, max).map(warningItem)
      : el('li', {}, sign('good'), el('p', {}, calm))),
    error && alert(`The warnings of other hosts are unknown: ${error}`),
    rest > 0 && more('/hosts', `and ${count(rest, 'more warning')}`));
}

/** @type {(cluster: ui.Cluster) => ui.Tag} */
function figures({ hosts, services, containers }) {
  /** @type {(list: { kind: ui.Kind }[]) => ui.Kind} */
  const worst = (list) => /** @type {const} */ (['bad', 'warn']).find((kind) => list.some((one) => one.kind === kind)) ?? 'good';
  /** @type {(list: { kind: ui.Kind }[]) => number} */
  const well = (list) => list.filter((one) => one.kind !== 'bad').length;
  /** @type {(part: number, list: unknown[]) => string} */
  const of = (part, list) => `${part.toLocaleString('en')} of ${list.length.toLocaleString('en')}`;
  /** @type {(href: string, kind: ui.Kind | undefined, figure: string, text: string) => ui.Tag} */
  const tile = (href, kind, figure, text) => el('a', { href, class: kind },
    el('b', {}, figure), el('span', {}, kind && sign(kind), ` ${text}`));
  return el('div', { class: 'figures' },
    tile('/hosts', worst(hosts), of(hosts.filter((host) => host.isUp).length, hosts), 'hosts up'),
    tile('/services', worst(services), of(well(services), services), 'services ready'),
    tile('/services', worst(containers), of(well(containers), containers), 'containers healthy'),
    tile('/map', undefined, 'Map →', 'who talks to whom'));
}

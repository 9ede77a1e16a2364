// The overview. It fits one screen, so each of its lists is cut and links to the whole one.

import { applicationTiles } from './applications.js';
import { el } from './element.js';
import { eventList } from './events.js';
import { hostTiles } from './hosts.js';
import { alert, notice, section } from './section.js';
import { allWarnings, warningItem } from './warnings.js';
import { count, sign } from './words.js';

const MAX = { warnings: 2, applications: 12, hosts: 12, events: 3 };
const MAX_NARROW = { warnings: 1, applications: 2, hosts: 2, events: 0 };

/** @type {(href: string, text: string) => ui.Tag} */
const more = (href, text) => el('a', { class: 'more', href }, text);

/** @type {(page: ui.Page<api.Finding[]>) => ui.Content} */
export function overview(page) {
  const { cluster, events, isNarrow } = page;
  const max = isNarrow ? MAX_NARROW : MAX;
  return [
    headline(page, max.warnings),
    cluster.applications.length > 0 && section('Applications', applicationTiles(cluster.applications.slice(0, max.applications)),
      !isNarrow && cluster.applications.length > max.applications && more('/services', `All ${cluster.applications.length.toLocaleString('en')} services`)),
    figures(cluster),
    el('div', { class: 'columns' },
      section('Hosts', hostTiles(cluster.hosts.slice(0, max.hosts)),
        more('/hosts', cluster.hosts.length > max.hosts ? `All ${cluster.hosts.length} hosts` : 'Paths and traffic')),
      max.events > 0 && section('Latest events',
        events.length ? eventList(events.slice(-max.events).reverse()) : notice('No events yet.'), more('/events', 'All events'))),
  ];
}

/** @type {(page: ui.Page<api.Finding[]>, max: number) => ui.Tag} */
function headline(page, max) {
  const { data, error } = page.part;
  const warnings = allWarnings(page);
  const rest = warnings.length - max;
  const [kind, calm] = withoutWarning(page, Boolean(data));
  const isCalm = warnings.every((warning) => warning.kind === 'plain') && (kind !== 'good' || warnings.length === 0);
  return el('section', { id: 'headline', class: isCalm ? kind : warnings[0].kind, 'aria-label': 'Warnings' },
    el('ul', { class: 'warnings' }, isCalm && el('li', {}, sign(kind), el('p', {}, calm)), warnings.slice(0, max).map(warningItem)),
    error && alert(`The warnings of other hosts are unknown: ${error}`),
    rest > 0 && more('/hosts', `and ${count(rest, 'more warning')}`));
}

/**
 * A failure becomes a warning only after some seconds, but is never shown as good.
 * @type {(page: ui.Page<unknown>, hasAllHosts: boolean) => ui.State}
 */
function withoutWarning({ cluster: { applications, failed }, problem }, hasAllHosts) {
  const [worst] = applications;
  if (problem) return ['warn', 'The present state is unknown'];
  const error = failed.status ?? failed.health;
  if (error) return ['warn', `The state is unknown: ${error}`];
  if (worst && ['bad', 'warn', 'plain'].includes(worst.kind)) return ['plain', worst.text];
  return hasAllHosts ? ['good', 'No host has a warning'] : ['plain', 'This host has no warning. Those of the others are not known yet'];
}

/** @type {(cluster: ui.Cluster) => ui.Tag} */
function figures({ hosts, applications, containers }) {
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
    tile('/services', worst(applications), of(applications.filter(({ serving }) => serving > 0).length, applications), 'services ready'),
    tile('/services', worst(containers), of(well(containers), containers), 'running containers healthy'),
    tile('/map', undefined, 'Map →', 'who talks to whom'));
}

// The state of each application, as in `weft compose ps` and `weft service inspect`.

import { el } from './element.js';
import { NONE, lasts, name, sign, table, told } from './words.js';

/** @type {Record<api.Standing, ui.State>} */
const STATES = {
  down: ['bad', 'down'], 'crash-loop': ['bad', 'crash loop'], stopped: ['warn', 'stopped'], degraded: ['warn', 'degraded'],
  'no-backend': ['warn', 'no backend'], unknown: ['warn', 'unknown'], outdated: ['warn', 'outdated'], changing: ['plain', 'changing'],
  reduced: ['rest', 'partly stopped'], off: ['rest', 'stopped'], ok: ['good', 'ok'], completed: ['good', 'completed'],
};

/** @type {(row: api.ServiceHealth) => ui.AppService} */
export function appService(row) {
  const [kind, word] = STATES[row.state] ?? ['warn', row.state];
  return { ...row, kind, word, isOfDocker: row.kind !== 'service', words: [row.name, word, ...row.containers.flatMap((one) => [one.name, one.node, ...one.ips])] };
}

/** @type {(services: ui.AppService[]) => ui.Tag} */
export const applicationTiles = (services) => el('ul', { class: 'tiles' }, services.map((service) =>
  el('li', { 'data-key': `${service.isOfDocker} ${service.name}`, class: service.kind },
    el('a', { href: `/services?${new URLSearchParams({ filter: `"${service.name}"` })}`, title: service.text },
      sign(service.kind), el('b', {}, service.name), el('small', {}, service.state === 'ok' ? `${service.serving} of ${service.stated}` : service.word)))));

/** @type {(container: api.ContainerHealth) => ui.Content} */
const fault = ({ name: container, node, cause, since }) => cause !== '' &&
  el('p', {}, `${container || 'a container'} on ${node}: ${cause}${since ? `,${lasts(Math.max(0, Date.now() / 1000 - since))}` : ''}`);

/** @type {(services: ui.AppService[]) => ui.Tag} */
export const applicationTable = (services) => table('Applications on all hosts', ['Application', 'State', 'Serving', 'Cause'], services.map((service) => ({
  key: service.name,
  cells: [
    name(service.name), told(service.kind, service.word), `${service.serving} of ${service.stated}`,
    service.containers.some(({ cause }) => cause) ? [service.containers.slice(0, 5).map(fault), service.advice && el('p', {}, service.advice)] : NONE,
  ],
})));

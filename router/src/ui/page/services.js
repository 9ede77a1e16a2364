// The view of services, containers and networks.

import { applicationTable } from './applications.js';
import { el } from './element.js';
import { alert, list, missing } from './section.js';
import { NONE, command, count, inOrder, lasts, name, portWords, shell, table, told } from './words.js';

/** Number of ready backends that are shown until the user expands the list. */
const FEW = 4;

/** @type {(page: ui.Page<api.ConnectionReport>) => ui.Content} */
export function servicesView(page) {
  const { services, containers, networks, failed, status } = page.cluster;
  const { data, error } = page.part;
  const counts = new Map(data?.backends.map((row) => [`${row.service} ${row.id}`, row]));
  /** @type {(shown: ui.Service[]) => ui.Tag} */
  const cards = (shown) => el('div', { class: 'cards' }, serviceCards(shown, status?.name, page.isWhole, counts));
  const applications = page.cluster.applications.filter(({ isOfDocker }) => isOfDocker);
  return [
    (applications.length > 0 || failed.health) && list(page, 'Applications', applications, applicationTable, { max: page.isNarrow ? 3 : 8, error: failed.health }),
    list(page, 'Services', services, cards, {
      max: page.isNarrow ? 3 : 12,
      error: failed.services,
      above: [
        error && alert(`The numbers of connections are missing: ${error}`),
        data && data.omitted > 0 && alert(`The connections of ${count(data.omitted, 'backend')} are shown only by weft service inspect.`),
        ...missing('Connections', data?.silent),
      ],
      empty: ['No services. To give several containers one address: ', command('weft service create web --port 80 --publish 8080:80')],
    }),
    list(page, 'Containers', containers, containerTable, {
      error: failed.endpoints,
      empty: ['No containers. To start one: ', command('docker run -d --network weft --name web nginx')],
    }),
    list(page, 'Networks', networks, networkTable, { error: failed.networks }),
  ];
}

/**
 * `from`: the host for the `weft why` commands. `counts`: the connections by service and backend.
 * @param {ui.Service[]} services
 * @param {string | undefined} from
 * @param {(list: string) => boolean} isWhole
 * @param {Map<string, api.BackendConnections>} counts
 */
function serviceCards(services, from, isWhole, counts) {
  return services.map((service) => {
    const [first] = service.ports;
    const scheduler = service.scheduling_in_force?.scheduler;
    const list = `service ${service.name}`;
    const isShort = !isWhole(list) && service.ready > FEW + 1;
    const shown = isShort ? service.backends.filter((backend) => backend.kind !== 'good').concat(
      service.backends.filter((backend) => backend.kind === 'good').slice(0, FEW)) : service.backends;
    const hidden = service.backends.length - shown.length;
    return el('article', { 'data-key': service.name, class: service.kind, 'aria-label': `Service ${service.name}` },
      el('header', {},
        el('h3', {}, name(service.name)),
        told(service.kind, service.backends.length ? `${service.ready} of ${service.backends.length} ready` : 'no backends')),
      service.description && el('p', {}, service.description),
      el('dl', {},
        el('div', {}, el('dt', {}, 'Address'), el('dd', {}, service.vip)),
        el('div', {}, el('dt', {}, 'Ports'), el('dd', {}, service.ports.map((port) => portWords(port.port, port.count, port.proto)).join(', '))),
        scheduler && el('div', {}, el('dt', {}, 'Scheduler'), el('dd', {}, scheduler)),
        el('div', {}, el('dt', {}, 'Published'), el('dd', {}, published(service) || 'no'))),
      el('ul', { class: 'backends' },
        service.conflicts?.map((conflict) => el('li', { 'data-key': conflict }, told('warn', conflict))),
        shown.map((backend) => backendLine(backend, counts.get(`${service.name} ${backend.id}`)))),
      hidden > 0 && el('button', { type: 'button', class: 'more', 'data-all': list }, `and ${hidden} more ready ones`),
      first && from && command(shell`weft why ${from} ${service.name}:${first.port}${first.proto === 'udp' ? '/udp' : ''}`));
  });
}

/** @type {(counts: api.BackendConnections) => string} */
function connections({ open, total, refused }) {
  /** @type {(value: number) => string} */
  const number = (value) => value.toLocaleString('en');
  return `connections: ${open === null ? 'open unknown' : `${number(open)} open`}, ${number(total)} total, ${number(refused)} refused`;
}

/** @type {(backend: ui.Backend, counts?: api.BackendConnections) => ui.Tag} */
function backendLine(backend, counts) {
  const state = `${backend.state}${lasts(backend.for_secs)}`;
  return el('li', { 'data-key': backend.id },
    told(backend.kind, name(backend.name), ' on ', name(backend.node), ' ', el('span', { class: 'state' }, state)),
    counts && el('p', {}, connections(counts)),
    backend.kind !== 'good' && backend.last_failure && el('p', {}, backend.last_failure));
}

/** @type {(service: ui.Service) => string} */
const published = (service) => service.ports.flatMap((port) => port.publish.map((at) =>
  `${at.addr ? `${at.addr}:` : ''}${portWords(at.port, port.count, port.proto)}`)).join(', ');

/** @type {(containers: ui.Container[]) => ui.Tag} */
function containerTable(containers) {
  const heads = ['Container', 'Health', 'Address', 'Host', 'Network', 'Published ports', 'Other names'];
  return table('Containers on all hosts', heads, containers.map((container) => ({
    key: container.id,
    cells: [
      name(container.name), container.state ? told(container.kind, container.state) : NONE,
      container.ip, name(container.node), name(container.network), container.ports?.join(', ') || NONE, container.names.slice(1).sort(inOrder).join(', ') || NONE,
    ],
  })));
}

/** @type {(networks: api.NetworkRow[]) => ui.Tag} */
function networkTable(networks) {
  const heads = ['Network', 'IPv4', 'IPv6', 'Attached', 'Addresses in use'];
  return table('Networks', heads, networks.map((network) => ({
    key: network.name,
    cells: [
      name(network.name), network.net, network.net6, String(network.endpoints),
      el('span', {},
        network.low ? told('warn', 'nearly full: ') : false,
        `${network.used.toLocaleString('en')} of ${count(network.size, 'address', 'addresses')} `,
        el('meter', { min: 0, max: network.size, high: network.size * 0.9, value: network.used, 'aria-label': `Use of network ${network.name}` })),
    ],
  })));
}

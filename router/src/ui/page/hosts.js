// The view of hosts and their warnings.

import { el } from './element.js';
import { list, notice } from './section.js';
import { allWarnings, warningItem } from './warnings.js';
import { NONE, command, lasts, milliseconds, name, octets, shell, sign, table, told } from './words.js';

/** @type {(page: ui.Page<api.Finding[]>) => ui.Content} */
export function hostsView(page) {
  const { hosts, failed } = page.cluster;
  const warnings = allWarnings(page);
  const { error } = page.part;
  const above = hosts.length === 1 && notice('This is the only host of the cluster. To invite another one: ', command('weft token'));
  return [
    (warnings.length > 0 || error) &&
      list(page, 'Warnings', warnings, (shown) => el('ul', { class: 'warnings' }, shown.map(warningItem)), { max: 8, error }),
    list(page, 'Hosts', hosts, hostTable, { max: 50, above, error: failed.peers }),
  ];
}

/** @type {(hosts: ui.Host[]) => ui.Tag} */
export const hostTiles = (hosts) => el('ul', { class: 'tiles' }, hosts.map((host) => {
  const figure = host.kind === 'good' ? host.rtt !== undefined && milliseconds(host.rtt) : host.state;
  return el('li', { 'data-key': host.id, class: host.kind },
    el('a', { href: `/hosts?${new URLSearchParams({ filter: `"${host.name}"` })}`, title: host.name },
      sign(host.kind), el('b', {}, host.name), el('small', {}, host.me && host.kind === 'good' ? 'this host' : figure)));
}));

/** @type {(host: ui.Host) => ui.Tag | string} */
function loss({ loss: ofProbes, link, parity }) {
  if (!link?.loss_percent) return ofProbes === undefined ? NONE : `${ofProbes} %`;
  const repaired = `, ${link.remaining_loss_percent.toFixed(2)} % after repair with ${octets(parity ?? 0)}/s`;
  return el('span', { title: link.repair_why }, `${link.loss_percent.toFixed(2)} %${link.repair === 'on' ? repaired : ''}`);
}

/** @type {(hosts: ui.Host[]) => ui.Tag} */
function hostTable(hosts) {
  const heads = ['Host', 'State', 'Latency', 'Loss', 'Path', 'Sent', 'Received', 'Containers', 'Details'];
  return table('Hosts as seen from this one', heads, hosts.map((host) => ({
    key: host.id,
    cells: [
      name(host.name),
      told(host.kind, host.me ? `${host.state}, this host` : `${host.state}${lasts(host.since)}`),
      host.rtt === undefined ? NONE : milliseconds(host.rtt),
      loss(host),
      host.way ? el('span', { title: host.why }, [host.carrier, host.way].filter(Boolean).join(', ')) : NONE,
      host.sent === undefined ? NONE : `${octets(host.sent)}/s`,
      host.received === undefined ? NONE : `${octets(host.received)}/s`,
      `${host.containers.length}${host.containers.some(({ lost }) => lost) ? ', unreachable' : ''}`,
      command(host.me ? 'weft doctor' : shell`weft path ${host.name}`),
    ],
  })), true);
}

// The view of published ports, as in `weft port ls`.

import { el } from './element.js';
import { list, missing, pending, some } from './section.js';
import { NONE, command, name, portNames, portWords, table, told } from './words.js';

const TITLE = 'Published ports';

/** @type {(page: ui.Page<api.PortList>) => ui.Content} */
export function portsView(page) {
  const { data } = page.part;
  if (!data) return pending(TITLE, page.part);

  const rows = data.ports.map((row) => {
    const ports = portWords(row.first, row.last - row.first + 1, row.proto);
    const address = row.address?.includes(':') ? `[${row.address}]` : row.address;
    const hosts = [...row.open_on, ...row.closed_on].map(({ host }) => host);
    return { ...row, port: address ? `${address}:${ports}` : ports, words: [ports, ...portNames(ports.replace('/udp', ''), row.proto), row.address, row.leads_to, row.service, row.project, ...hosts] };
  });
  return list(page, TITLE, rows, portTable, {
    max: 50,
    above: missing('Ports', data.silent),
    empty: ['No published ports. To publish one: ', command('docker run --network weft -p 8080:80 IMAGE')],
  });
}

/** @type {(rows: (api.PortRow & { port: string })[]) => ui.Tag} */
const portTable = (rows) => table(TITLE, ['Port', 'Leads to', 'Project', 'Open on', 'Clients', 'Not open on'], rows.map((row) => ({
  key: `${row.port} ${row.leads_to}`,
  cells: [
    el('b', {}, row.port),
    row.leads_to,
    row.project ? name(row.project) : NONE,
    row.open_on.length ? hosts(row.open_on.map(opening)) : told('bad', 'no host'),
    row.clients?.join(', ') ?? 'all',
    closures(row.closed_on),
  ],
})));

/** @type {(names: string[]) => ui.Tag} */
const hosts = (names) => el('span', { title: names.join(', ') }, some(names, 5));

/** @type {(open: api.OnHost<api.Opening>) => string} */
function opening({ host, public: isPublic, nat, only_at: addresses = [] }) {
  const details = [...(isPublic ? ['public'] : []), ...(nat ? ['NAT'] : []), ...addresses];
  return details.length ? `${host} (${details.join(', ')})` : host;
}

/** @type {(all: api.OnHost<api.Closure>[]) => ui.Content} */
function closures(all) {
  // Only some hosts are meant to have the address of such a port.
  const reasons = Map.groupBy(all.filter(({ code }) => code !== 'no-address'), ({ reason }) => reason);
  if (reasons.size === 0) return NONE;
  return [...reasons].map(([reason, closed]) =>
    el('p', {}, told('warn', hosts(closed.map(({ host, at }) => at ? `${host} at ${at}` : host)), `: ${reason}`)));
}

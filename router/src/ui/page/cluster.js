// Converts the daemon's answer to lists for the page, with problems first, and adds the words for the filter.

import { appService } from './applications.js';
import { inOrder, portNames, span } from './words.js';

/** @typedef {(key: string, value: number) => number | undefined} Rate Returns the growth of a counter per second. */

/** Packet loss from which on a host is marked as a problem, in percent. */
const MUCH_LOSS = 5;
/** @type {Record<api.Liveness, ui.State>} */
const HOST_STATES = { alive: ['good', 'up'], silent: ['warn', 'silent'], down: ['bad', 'down'] };
/** @type {Record<api.Condition | 'lost', ui.State>} */
const BACKEND_STATES = {
  lost: ['bad', 'lost'],
  ready: ['good', 'ready'], starting: ['plain', 'starting'], failing: ['bad', 'failing'], draining: ['rest', 'draining'],
};
/** @type {Record<api.Presence, ui.State>} */
const DEVICE_STATES = {
  connected: ['good', 'connected'], disconnected: ['plain', 'not connected'], revoked: ['bad', 'revoked'], unknown: ['plain', 'connection unknown'],
};
const URGENCY = ['bad', 'warn', 'rest', 'plain', 'good'];

/**
 * Counters of the last answer, by host, from which rates are computed.
 * @type {Map<string, number>}
 */
let counted = new Map();
let countedAt = 0;

/**
 * Reads an answer. `events`: all events that the page has.
 * @type {(look: api.PollReply, events: api.Event[]) => ui.Cluster}
 */
export function read(look, events) {
  const now = performance.now();
  const before = { at: countedAt, counted };
  counted = new Map();
  /** @type {Rate} */
  const rate = (key, value) => {
    counted.set(key, value);
    const known = before.counted.get(key);
    return known === undefined ? undefined : Math.max(0, value - known) / Math.max(0.001, (now - before.at) / 1000);
  };
  countedAt = now;

  const endpoints = look.endpoints ?? [];
  // The virtual IP of a Compose service has a generated name, and is shown as that service.
  const services = (look.services ?? []).filter((row) => !row.selector?.['weft.vip']).map(service).sort(byUrgency);
  const containers = endpoints.filter((endpoint) => endpoint.kind === 'container')
    .map((endpoint) => container(endpoint, services)).sort(byUrgency);
  return {
    status: look.status,
    warnings: look.status?.warning_details ?? [],
    hosts: hosts(look, containers, events, rate),
    applications: (look.health ?? []).map(appService),
    services,
    containers,
    networks: (look.networks ?? []).map(network),
    missingEvents: look.missing,
    failed: look.failed ?? {},
  };
}

/** @type {<T extends { kind: ui.Kind, name: string }>(a: T, b: T) => number} */
const byUrgency = (a, b) => URGENCY.indexOf(a.kind) - URGENCY.indexOf(b.kind) || inOrder(a.name, b.name);

/** @type {(look: api.PollReply, containers: ui.Container[], events: api.Event[], rate: Rate) => ui.Host[]} */
function hosts(look, containers, events, rate) {
  const peers = new Map((look.peers ?? []).map((peer) => [peer.node, peer]));
  const own = new Map((look.endpoints ?? []).filter((endpoint) => endpoint.kind === 'host').map(({ node_id: node, ip }) => [node, ip]));
  const here = Map.groupBy(containers, (container) => container.node_id);
  return (look.nodes ?? []).map((node) => {
    const peer = peers.get(node.node);
    const path = peer?.paths?.find((way) => way.in_use);
    let [kind, state] = HOST_STATES[node.liveness] ?? ['plain', node.liveness];
    if (node.too_old) state = 'too old';
    const loss = peer?.link?.repair === 'on' ? peer.link.remaining_loss_percent : path?.loss_percent;
    if (kind === 'good' && loss && loss >= MUCH_LOSS) [kind, state] = ['warn', `${Math.round(loss)} % loss`];
    if (kind === 'good' && node.draining) [kind, state] = ['rest', 'drained'];
    const inside = here.get(node.node) ?? [];
    const isReached = node.liveness !== 'down' && peer;
    return {
      id: node.node,
      name: node.name,
      me: node.me,
      kind,
      state,
      isUp: node.liveness === 'alive',
      since: since(node, events),
      containers: inside,
      carrier: isReached && peer.carrier !== '-' ? peer.carrier : undefined,
      relay: isReached ? peer.relay : undefined,
      way: isReached ? way(peer) : undefined,
      why: peer?.carrier_why,
      rtt: isReached ? peer.rtt_ms ?? undefined : undefined,
      loss: isReached ? path?.loss_percent : undefined,
      link: isReached ? peer.link : undefined,
      parity: peer && rate(`parity ${node.node}`, peer.parity_bytes ?? 0),
      sent: peer && rate(`sent ${node.node}`, peer.tx_bytes),
      received: peer && rate(`received ${node.node}`, peer.rx_bytes),
      words: [node.name, node.node, own.get(node.node), state, peer?.carrier, peer?.relay, ...(node.host_addrs ?? []), ...inside.flatMap(({ names }) => names)],
    };
  }).sort((a, b) => byUrgency({ ...a, name: '' }, { ...b, name: '' }) || (Number(b.me) - Number(a.me)) || inOrder(a.name, b.name));
}

/** @type {(peer: api.PeerRow) => string | undefined} */
function way(peer) {
  if (peer.idle) return 'on demand';
  if (peer.detour) return `${way({ ...peer, detour: undefined })}, because ${peer.detour}`;
  if (peer.relay) return `through ${peer.relay}`;
  return peer.path ? `${peer.path}${peer.tcp ? ' (TCP)' : ''}` : undefined;
}

/**
 * Seconds since a host became silent or went down, if this host saw it.
 * @type {(node: api.NodeRow, events: api.Event[]) => number | undefined}
 */
function since(node, events) {
  if (node.liveness === 'alive') return undefined;
  const last = events.findLast((event) => event.fields?.peer === node.name && /^node-(down|suspected|up)$/.test(event.event));
  return last && last.event !== 'node-up' ? (Date.now() - last.time_ms) / 1000 : undefined;
}

/** @type {(row: api.ServiceRow) => ui.Service} */
function service(row) {
  const backends = (row.states ?? []).map((backend) => {
    const [kind, state] = BACKEND_STATES[backend.lost ? 'lost' : backend.state] ?? ['plain', backend.state];
    return { ...backend, kind, state };
  }).sort(byUrgency);
  const ready = backends.filter((backend) => backend.kind === 'good').length;
  const worst = backends.some((backend) => backend.kind === 'bad') || row.conflicts?.length ? 'warn' : 'good';
  return {
    ...row,
    backends,
    byId: new Map(backends.map((backend) => [backend.id, backend])),
    ready,
    kind: ready === 0 ? 'bad' : worst,
    words: [
      row.name, row.vip, row.vip6, row.description, ...row.ports.flatMap((port) => [port.port, ...port.publish.map((at) => at.port)].flatMap((number) => portNames(number, port.proto))),
      ...backends.flatMap((backend) => [backend.name, backend.ip, backend.node, backend.state]),
    ],
  };
}

/** @type {(row: api.DeviceRow) => { kind: ui.Kind, state: string }} */
function device({ state, handshake_age_secs: age }) {
  const [kind, text] = DEVICE_STATES[state] ?? DEVICE_STATES.unknown;
  return { kind, state: age === null ? text : `${text}, handshake ${span(age)} ago` };
}

/**
 * A container has the worst state of those for its services.
 * @type {(row: api.EndpointRow, services: ui.Service[]) => ui.Container}
 */
function container(row, services) {
  const labels = Object.entries(row.labels ?? {}).map(([key, value]) => `${key}=${value}`);
  const name = row.names[0] ?? row.id;
  const [lost, lostState] = BACKEND_STATES.lost;
  const all = services.flatMap(({ byId }) => byId.get(row.id) ?? []).sort(byUrgency);
  const own = row.device ? [device(row.device)] : [];
  if (row.state) own.push({ kind: BACKEND_STATES[row.state][0], state: row.state });
  const worst = row.lost && row.device?.state !== 'revoked' ? { kind: lost, state: lostState } : [...own, ...all].sort((a, b) => URGENCY.indexOf(a.kind) - URGENCY.indexOf(b.kind))[0];
  return { ...row, kind: worst?.kind ?? 'plain', state: worst?.state, name, words: [row.id, ...row.names, row.ip, row.ip6, row.node, row.network, ...(row.ports ?? []), ...labels] };
}

/** @type {(row: api.NetworkRow) => api.NetworkRow & ui.Searchable} */
const network = (row) => ({ ...row, words: [row.name, row.net, row.net6] });

/**
 * Returns a test for the filter's text: every word must occur; quoted ones must match completely.
 * @type {(typed: string) => ui.Filter}
 */
export function filter(typed) {
  const words = typed.toLowerCase().match(/"[^"]*"?|\S+/g) ?? [];
  return ({ words: texts }) => {
    const all = texts.filter((text) => text !== undefined && text !== null).map((text) => String(text).toLowerCase());
    return words.every((word) => {
      const whole = word.startsWith('"') && word.replaceAll('"', '');
      return whole ? all.includes(whole) : all.some((text) => text.includes(word.replaceAll('"', '')));
    });
  };
}

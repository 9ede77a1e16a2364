// Decides which boxes and arrows of the map are drawn. Figures play no part in this, so they move nothing.

import { count, inOrder, octets, portNames, portWords } from './words.js';

/** With more boxes than this, groups are closed: each is drawn as one box. */
const MAX_OPEN = 30;
/** Limits of a drawing. */
const MAX_BOXES = 70;
const MAX_ARROWS = 100;
/**
 * Stands for the containers and services without a group, if there are many.
 * @type {ui.Group}
 */
const OTHERS = { kind: 'others', name: 'other containers' };
const STATES = ['refused', 'failing', 'no-rule', 'allowed', 'ended'];
/** @type {Partial<Record<api.BoxKind, string>>} */
const KINDS = {
  service: 'service', host: 'programs, health checks', target: 'target', lan: 'LAN', device: 'device',
  clients: 'via published ports', servers: 'internet or LAN', unknown: 'addresses not in use',
};
/** @type {ui.Lookup<string>} */
export const GROUPS = { project: 'Compose project', namespace: 'Kubernetes namespace' };

/** @type {(arrow: { state: api.ArrowState }) => boolean} */
export const isBad = ({ state }) => state === 'refused' || state === 'failing';
/** @type {(a: ui.Arrow | ui.Line, b: ui.Arrow | ui.Line) => number} */
export const byState = (a, b) => STATES.indexOf(a.state) - STATES.indexOf(b.state);
/** @type {(box: { group?: ui.Group | null, name: string }) => string} */
export const fullName = ({ group, name }) => group && group !== OTHERS ? `${group.name}/${name}` : name;
/** @type {(group: ui.Group | null) => string | null} */
const groupId = (group) => group && `${group.kind}:${group.name}`;

/**
 * Returns the box at one end of an arrow. The map has a box for each end.
 * @template T
 * @param {Map<string, T>} boxes
 * @param {string} id
 */
const boxAt = (boxes, id) => /** @type {T} */ (boxes.get(id));

/**
 * `is`: test of the filter, if there is one. `focus`: id of the group that the user has opened.
 * @type {(map: api.Map, is?: ui.Filter | false, focus?: string) => ui.Graph}
 */
export function graph(map, is, focus) {
  /** @type {(box: api.MapBox) => boolean} */
  const isLoose = (box) => !box.group && (box.kind === 'containers' || box.kind === 'service');
  const hasOthers = map.boxes.filter(isLoose).length > MAX_OPEN / 2 && map.boxes.length > MAX_OPEN;
  const incoming = Map.groupBy(map.arrows, ({ to }) => to);
  const all = new Map(map.boxes.map((box) => [box.id, application(hasOthers && isLoose(box) ? { ...box, group: OTHERS } : box, incoming.get(box.id))]));

  // The boxes that the user asks for, with their neighbours.
  const wanted = new Set([...all.values()].filter((box) => (!focus || box.groupId === focus) && (!is || is(box))).map(({ id }) => id));
  const arrows = map.arrows.filter(({ from, to }) => wanted.has(from) || wanted.has(to))
    .map((arrow) => ({ ...arrow, client: boxAt(all, arrow.from), server: boxAt(all, arrow.to) }));
  const ids = new Set([...wanted, ...arrows.flatMap(({ from, to }) => [from, to])]);
  const boxes = [...all.values()].filter(({ id }) => ids.has(id));

  /** @type {Map<string, ui.Box>} */
  const drawnAs = new Map();
  for (const [id, members] of Map.groupBy(boxes, (box) => box.groupId)) {
    const isAskedFor = id === focus || (is && wanted.size <= MAX_OPEN && members.some((box) => wanted.has(box.id)));
    const closed = id && boxes.length > MAX_OPEN && !isAskedFor && closedGroup(id, /** @type {ui.GroupMember[]} */ (members), arrows);
    for (const box of members) drawnAs.set(box.id, closed || box);
  }

  // Arrows inside a closed group are listed, but not drawn.
  /** @type {(arrow: ui.Arrow) => boolean} */
  const isInside = ({ from, to }) => drawnAs.get(from) === drawnAs.get(to) && boxAt(drawnAs, from).kind === 'group';
  const between = lines(arrows.filter((arrow) => !isInside(arrow)), drawnAs);
  const allLines = [...between, ...lines(arrows.filter(isInside), all)];
  return { all, arrows, allLines, ...limited([...new Set(drawnAs.values())], between) };
}

/** @type {(box: ui.MapBox, incoming?: api.Arrow[]) => ui.Application} */
function application(box, incoming = []) {
  const ports = incoming.flatMap(({ port, proto, through }) => [port, ...through.flatMap((way) => way.match(/\d+$/) ?? [])].flatMap((one) => portNames(one, proto)));
  const words = [...ports, box.name, fullName(box), box.group?.name, ...box.services, ...box.containers.flatMap(({ name, host, ip }) => [name, host, ip])];
  const total = box.containers.length;
  const usual = KINDS[box.kind] ?? (total === 1 ? `on ${box.containers[0].host}` : count(total, 'replica'));
  return { ...box, groupId: groupId(box.group), words, ...health(box.containers, usual) };
}

/** @type {(containers: api.Replica[], usual: string) => ui.Health} */
function health(containers, usual) {
  const ready = containers.filter(({ state }) => state === 'ready').length;
  if (ready === containers.length) return { text: usual };
  const isBroken = ready === 0 && containers.some(({ state }) => state === 'failing' || state === 'lost');
  return { health: isBroken ? 'bad' : 'warn', text: containers.length === 1 ? containers[0].state : `${ready} of ${containers.length} ready` };
}

/** @type {(id: string, members: ui.GroupMember[], arrows: ui.Arrow[]) => ui.ClosedGroup} */
function closedGroup(id, members, arrows) {
  const containers = members.flatMap((box) => box.containers);
  const inside = arrows.filter((arrow) => isBad(arrow) && arrow.client.groupId === id && arrow.server.groupId === id);
  /** @type {ui.Health} */
  const state = inside.length ? { health: 'bad', text: `${inside.length} ${inside.sort(byState)[0].state} inside` } : health(containers, count(containers.length, 'container'));
  return { id, kind: 'group', name: members[0].group.name, ...state };
}

/**
 * Joins the arrows between two drawn boxes. Those that don't work stay apart from the others.
 * @type {(arrows: ui.Arrow[], drawnAs: Map<string, ui.Box>) => ui.Line[]}
 */
function lines(arrows, drawnAs) {
  /** @type {(arrow: ui.Arrow) => ui.Box[]} */
  const ends = (arrow) => [boxAt(drawnAs, arrow.from), boxAt(drawnAs, arrow.to)];
  const joined = Map.groupBy(arrows, (arrow) => `${ends(arrow).map(({ id }) => id).join(' ')}${isBad(arrow) ? ' !' : ''}`);
  return [...joined].map(([id, parts]) => {
    const [from, to] = ends(parts[0]);
    const ports = [...new Set(parts.map(({ port, proto }) => portWords(port, 1, proto)))].sort(inOrder);
    const { state } = parts.sort(byState)[0];
    return { id, from, to, parts, state, ports: ports.length > 2 ? `${ports[0]} +${ports.length - 1}` : ports.join(', '), ...traffic(state, parts) };
  });
}

/** @type {(state: api.ArrowState, parts: ui.Arrow[]) => { rate: number, text: string }} */
function traffic(state, parts) {
  const rates = parts.filter((part) => part.sent_per_sec !== null);
  const rate = rates.reduce((sum, part) => sum + part.sent_per_sec + part.received_per_sec, 0);
  if (isBad({ state }) || state === 'ended') return { rate: 0, text: state };
  if (rate) return { rate, text: `${octets(rate)}/s` };

  // UDP has no rates.
  const udp = parts.filter(({ proto }) => proto === 'udp');
  const flows = udp.reduce((sum, part) => sum + part.open, 0);
  if (flows || udp.length === parts.length) return { rate, text: count(flows, 'flow') };
  return { rate, text: rates.length ? 'idle' : '…' };
}

/**
 * Keeps the worst arrows and boxes that fit a drawing, and counts the others.
 * @type {(boxes: ui.Box[], all: ui.Line[]) => ui.Drawn}
 */
function limited(boxes, all) {
  /** @type {Set<ui.Box>} */
  const kept = new Set();
  /** @type {ui.Line[]} */
  const drawn = [];
  for (const line of all.sort((a, b) => byState(a, b) || inOrder(a.id, b.id))) {
    const added = new Set([line.from, line.to].filter((box) => !kept.has(box)));
    if (drawn.length === MAX_ARROWS || kept.size + added.size > MAX_BOXES) continue;
    for (const box of added) kept.add(box);
    drawn.push(line);
  }

  // A box whose arrows were left out would look as if it had no traffic.
  const connected = new Set(all.flatMap(({ from, to }) => [from, to]));
  const quiet = boxes.filter((box) => !connected.has(box)).sort((a, b) => (b.health ? 1 : 0) - (a.health ? 1 : 0));
  for (const box of quiet.slice(0, MAX_BOXES - kept.size)) kept.add(box);
  return {
    boxes: boxes.filter((box) => kept.has(box)),
    lines: drawn.sort((a, b) => inOrder(a.id, b.id)),
    omitted: { boxes: boxes.length - kept.size, lines: all.length - drawn.length },
  };
}

// Draws the map. `weft ui` computes the positions, and is asked again only when boxes or arrows come or go.

import { changed } from './address.js';
import { ask } from './daemon.js';
import { el } from './element.js';
import { GROUPS, fullName } from './graph.js';
import { shape } from './words.js';

const BOX = { minWidth: 136, maxWidth: 220, height: 52, text: 42, padding: 10 };
const LABEL = { minWidth: 72, height: 34, padding: 12 };
/** Sizes and weights as in map.css. */
const FONTS = { name: '600 14px', small: '400 11.5px', port: '600 12px' };
const MARGIN = 16;
const CORNER = 10;
const HEAD = 9;
/** A drawing that would get smaller is scrolled instead. */
const MIN_SCALE = 0.62;
const MAX_SCALE = 1.15;
const CUBE = 'M10 2.500 17 6v8l-7 3.500L3 14V6ZM3 6l7 3.500L17 6M10 9.500v8';
const GLOBE = 'M10 2.500a7.500 7.500 0 1 0 0 15 7.500 7.500 0 0 0 0-15ZM2.500 10h15M10 2.500c-4 4-4 11 0 15 4-4 4-11 0-15';
/** @type {ui.Lookup<string>} */
const ICONS = {
  containers: CUBE,
  group: 'M3 3h6v6H3ZM11 3h6v6h-6ZM3 11h6v6H3ZM11 11h6v6h-6Z',
  service: 'M2.500 10H8l5-5.500h4.500M8 10h9.500M8 10l5 5.500h4.500',
  host: 'M3 4h14v5H3ZM3 11h14v5H3ZM6 6.500h1M6 13.500h1',
  target: 'M10 2.500a7.500 7.500 0 1 0 0 15 7.500 7.500 0 0 0 0-15ZM10 7a3 3 0 1 0 0 6 3 3 0 0 0 0-6Z',
  lan: 'M7.500 3h5v4h-5ZM2.500 13h5v4h-5ZM12.500 13h5v4h-5ZM10 7v3M5 13v-3h10v3',
  device: 'M6 2.500h8v15H6ZM9 15h2',
  clients: GLOBE,
  servers: GLOBE,
};

const pen = /** @type {CanvasRenderingContext2D} */ (document.createElement('canvas').getContext('2d'));
const family = getComputedStyle(document.body).fontFamily;
/**
 * The last request for positions, with its `layout` or `error` once it is answered.
 * @type {{ key?: string, layout?: api.Layout, error?: string }}
 */
let latest = {};
/**
 * The last drawing, which stays while the positions for the next one are computed.
 * @type {ui.Scene | undefined}
 */
let shown;
/**
 * The selection, filter and group for which the pane was scrolled last.
 * @type {string | undefined}
 */
let revealed;

/** Scrolls a large drawing to the selection, or else to a problem or to the outside clients. */
function reveal() {
  const pane = document.getElementById('pane');
  const first = ['[aria-current]', '.label.refused, .label.failing', '.box.clients', '.box']
    .map((selector) => pane?.querySelector(selector)).find(Boolean);
  if (!pane || !first) return;

  const [outer, inner] = [pane, first].map((element) => element.getBoundingClientRect());
  if (inner.left < outer.left || inner.right > outer.right || inner.top < outer.top || inner.bottom > outer.bottom) {
    pane.scrollBy((inner.left + inner.right - outer.left - outer.right) / 2, (inner.top + inner.bottom - outer.top - outer.bottom) / 2);
  }
}

/** @type {(text: string, font: keyof typeof FONTS) => number} */
function width(text, font) {
  pen.font = `${FONTS[font]} ${family}`;
  return Math.ceil(pen.measureText(text).width);
}

/**
 * Shortens a text in the middle, because similar names differ at their ends.
 * @type {(text: string, font: keyof typeof FONTS, room: number) => string}
 */
function fitted(text, font, room) {
  const letters = [...text];
  let short = text;
  for (let kept = Math.min(letters.length - 1, 60); kept > 0 && width(short, font) > room; kept -= 1) {
    short = `${letters.slice(0, Math.ceil(kept / 2)).join('')}…${letters.slice(letters.length - Math.floor(kept / 2)).join('')}`;
  }
  return short;
}

/** @type {(box: ui.Box) => number} */
const boxWidth = ({ name, kind, text }) => {
  // The second line of the other boxes changes, and must not move anything.
  const isFixed = ['host', 'clients', 'servers', 'unknown'].includes(kind);
  const fixed = width(isFixed ? text : `${kind === 'group' ? '000 of 000' : '0 of 0'} ready`, 'small');
  return Math.min(BOX.maxWidth, Math.max(BOX.minWidth, BOX.text + Math.max(width(name, 'name'), fixed) + BOX.padding + 2));
};
/** @type {(line: ui.Line) => number} */
const labelWidth = ({ ports }) => Math.max(LABEL.minWidth, width(ports, 'port') + LABEL.padding);

/** @type {(graph: ui.Drawn, frames: ui.Frame[], down: boolean) => api.LayoutRequest} */
function request({ boxes, lines }, frames, down) {
  const position = new Map([...frames, ...boxes].map((box, index) => [box, index]));
  /** @type {Map<ui.Box['groupId'], number>} */
  const frameOf = new Map(frames.map((frame, index) => [frame.id, index]));
  return {
    down,
    boxes: [
      ...frames.map(() => ({ size: [BOX.minWidth, BOX.height] })),
      ...boxes.map((box) => ({ size: [boxWidth(box), BOX.height], group: frameOf.get(box.groupId) })),
    ],
    arrows: lines.map((line) => ({
      from: /** @type {number} */ (position.get(line.from)),
      to: /** @type {number} */ (position.get(line.to)),
      label: [labelWidth(line), LABEL.height],
    })),
  };
}

/** @type {(layout: api.Layout) => number} */
const layoutWidth = ({ boxes }) => Math.max(...boxes.map(([x, , wide]) => x + wide)) - Math.min(...boxes.map(([x]) => x)) + 2 * MARGIN;

/**
 * Asks for the positions. The arrows point down if only that saves scrolling sideways.
 * @type {(wanted: api.LayoutRequest) => Promise<api.Layout>}
 */
async function fitting(wanted) {
  /** @type {(layout: api.Layout) => boolean} */
  const fits = (layout) => layoutWidth(layout) * MIN_SCALE <= (document.getElementById('pane')?.offsetWidth ?? 0) - MARGIN;
  const layout = await ask('layout', wanted);
  if (wanted.down || fits(layout)) return layout;

  const turned = await ask('layout', { ...wanted, down: true });
  return fits(turned) ? turned : layout;
}

/**
 * Returns the `picture`, if there is one yet, or an `error`. `selected`: id of a box or line. `room`: width and height of the pane.
 * `zoom`: factor on the size that fits.
 * @param {ui.Drawn} graph
 * @param {{ selected?: string, room: number[], zoom: number, down: boolean, redraw: () => void }} options
 */
export function drawing(graph, { selected, room, zoom, down, redraw }) {
  const members = /** @type {ui.GroupMember[]} */ (graph.boxes.filter((box) => box.groupId));
  const frames = [...Map.groupBy(members, (box) => box.groupId)].map(([id, [{ group }]]) => ({ id, ...group }));
  const wanted = request(graph, frames, down);
  const key = JSON.stringify(wanted);
  if (key !== latest.key) {
    latest = { key };
    const asked = latest;
    fitting(wanted).then((layout) => { asked.layout = layout; }, (/** @type {Error} */ error) => {
      asked.error = error.message;
      setTimeout(() => { asked.key = undefined; }, 5000);
    }).then(redraw);
  }

  if (latest.layout) {
    shown = { graph, frames, layout: latest.layout };
    const query = new URLSearchParams(location.search);
    query.delete('zoom');
    const place = `${down} ${query}`;
    if (place !== revealed || !document.getElementById('drawing')) queueMicrotask(reveal);
    revealed = place;
  }
  return latest.error ? { error: latest.error } : { picture: shown && picture(shown, selected, room, zoom), isBusy: !latest.layout };
}

/** @type {(scene: ui.Scene, selected: string | undefined, room: number[], zoom: number) => ui.Tag} */
function picture({ graph, frames, layout }, selected, room, zoom) {
  /** @type {api.Rect[]} */
  const labels = layout.arrows.map((route, index) => {
    const [x, y] = route.label;
    const wide = labelWidth(graph.lines[index]);
    return [x - wide / 2, y - LABEL.height / 2, wide, LABEL.height];
  });
  const corners = [...layout.boxes, ...labels].flatMap(([x, y, w, h]) => [[x, y], [x + w, y + h]]).concat(layout.arrows.flatMap(({ points }) => points));
  const [[left, wide], [top, high]] = [0, 1].map((axis) => {
    const values = corners.map((corner) => corner[axis]);
    const min = Math.min(...values) - MARGIN;
    return [min, Math.max(...values) + MARGIN - min];
  });
  const scale = zoom * Math.max(MIN_SCALE, Math.min(MAX_SCALE, room[0] / wide, Math.max(1, room[1] / high)));

  return el('svg', { id: 'drawing', viewBox: `${left} ${top} ${wide} ${high}`, width: Math.floor(wide * scale), height: Math.floor(high * scale), role: 'group', 'aria-label': 'Map of applications' },
    frames.map((frame, index) => drawFrame(frame, layout.boxes[index])),
    // All lines lie below all labels.
    graph.lines.map((line, index) => drawLine(line, layout.arrows[index].points, line.id === selected)),
    graph.lines.map((line, index) => drawLabel(line, labels[index], line.id === selected)),
    graph.boxes.map((box, index) => drawBox(box, layout.boxes[frames.length + index], box.id === selected)));
}

/** @type {(id: string | undefined) => string} */
export const arrowAddress = (id) => changed({ arrow: id, box: undefined });
/** @type {(id: string) => string} */
const groupAddress = (id) => changed({ group: id, arrow: undefined, box: undefined });

/** @type {(frame: ui.Frame, rect: api.Rect) => ui.Tag} */
const drawFrame = ({ id, kind, name }, [x, y, wide, high]) =>
  el('g', { 'data-key': `frame ${id}`, class: 'frame', transform: `translate(${x} ${y})` },
    el('rect', { width: wide, height: high, rx: 14 }),
    el('svg:a', { href: groupAddress(id), 'aria-label': `Show only ${GROUPS[kind] ?? ''} ${name}` },
      el('title', {}, `${GROUPS[kind] ?? ''} ${name}`),
      el('text', { x: 16, y: 24, class: 'title' }, fitted(name, 'name', wide - 32))));

/** @type {(box: ui.Box, rect: api.Rect, isSelected: boolean) => ui.Tag} */
function drawBox(box, [x, y, wide, high], isSelected) {
  const isGroup = box.kind === 'group';
  const room = wide - BOX.text - BOX.padding;
  const isStack = isGroup || box.containers.length > 1;
  return el('svg:a', {
    'data-key': box.id,
    class: `box ${box.kind} ${box.health ?? ''}`,
    transform: `translate(${x} ${y})`,
    href: isGroup ? groupAddress(box.id) : changed({ box: box.id, arrow: undefined }),
    'data-focus': 'details',
    'aria-current': isSelected && 'true',
    'aria-label': `${isGroup ? 'Open ' : ''}${fullName(box)}, ${box.text}`,
  },
  el('title', {}, fullName(box)),
  isStack && el('path', { class: 'stack', d: `M7 ${high}q1 4 6 4H${wide - 13}q5 0 6-4` }),
  el('rect', { width: wide, height: high, rx: 10 }),
  box.health
    ? el('g', { transform: 'translate(12 16) scale(1.25)' }, shape(box.health))
    : el('path', { class: 'icon', transform: 'translate(12 16)', d: ICONS[box.kind] ?? CUBE }),
  el('text', { x: BOX.text, y: 23, class: 'title' }, fitted(box.name, 'name', room)),
  el('text', { x: BOX.text, y: 39 }, fitted(box.text, 'small', room)));
}

/**
 * Returns the point at this distance from `from` on the way to `to`, at most halfway.
 * @type {(from: api.Point, to: api.Point, distance: number) => api.Point}
 */
function towards(from, to, distance) {
  const share = Math.min(0.5, distance / (Math.hypot(to[0] - from[0], to[1] - from[1]) || 1));
  return [from[0] + (to[0] - from[0]) * share, from[1] + (to[1] - from[1]) * share];
}

/** @type {(line: ui.Line, points: api.Point[], isSelected: boolean) => ui.Tag} */
function drawLine(line, points, isSelected) {
  const [before, tip] = points.slice(-2);
  const bends = points.slice(1, -1).map((at, index) => {
    const neighbours = [points[index], points[index + 2]];
    // A piece that is not level or upright lies below the label.
    const radius = neighbours.every(([x, y]) => x === at[0] || y === at[1]) ? CORNER : 0;
    const [start, end] = neighbours.map((neighbour) => towards(at, neighbour, radius));
    return `L${start}Q${at} ${end}`;
  });
  const d = `M${points[0]}${bends.join('')}L${towards(tip, before, HEAD - 2)}`;
  const angle = Math.atan2(tip[1] - before[1], tip[0] - before[0]) * 180 / Math.PI;
  // From 1.25 pixels when idle to 4 at about 100 MB/s.
  const thickness = 1.25 + Math.min(2.75, Math.max(0, Math.log10(line.rate + 1) - 2) * 0.45);
  return el('svg:a', {
    'data-key': `line ${line.id}`, class: `line ${line.state} ${isSelected ? 'selected' : ''}`, href: arrowAddress(line.id), 'data-focus': 'details', tabindex: -1, 'aria-hidden': 'true',
  },
  el('path', { class: 'halo', d }),
  el('path', { class: 'stroke', d, 'stroke-width': thickness.toFixed(2) }),
  el('path', { class: 'head', d: `M0 0L${-HEAD - 1} -5V5Z`, transform: `translate(${tip}) rotate(${angle})` }));
}

/** @type {(line: ui.Line, rect: api.Rect, isSelected: boolean) => ui.Tag} */
const drawLabel = (line, [x, y, wide, high], isSelected) => el('svg:a', {
  'data-key': `label ${line.id}`,
  class: `label ${line.state}`,
  transform: `translate(${x} ${y})`,
  href: arrowAddress(line.id),
  'data-focus': 'details',
  'aria-current': isSelected && 'true',
  'aria-label': `${fullName(line.from)} to ${fullName(line.to)}, port ${line.ports}, ${line.text}`,
},
el('rect', { width: wide, height: high, rx: 8 }),
el('text', { x: wide / 2, y: 14.5, class: 'port' }, line.ports),
el('text', { x: wide / 2, y: 28 }, fitted(line.text, 'small', wide - 4)));

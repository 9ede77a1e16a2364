// Main module: follows the daemon and the address, and shows the current view.

import { changed, parameter, view } from './address.js';
import { filter, read } from './cluster.js';
import { ask, repeat } from './daemon.js';
import { el, show } from './element.js';
import * as events from './events.js';
import { hostsView } from './hosts.js';
import { mapPause, mapView } from './map.js';
import { overview } from './overview.js';
import { policyView } from './policy.js';
import { portsView } from './ports.js';
import { servicesView } from './services.js';
import { moment, told } from './words.js';

/**
 * `part`: data of all hosts that the view needs. `isBrief`: it needs no lists of containers and services.
 * @type {Record<string, ui.MatchedView>}
 */
const VIEWS = {
  overview: { title: 'Overview', draw: overview, part: 'warnings' },
  map: { title: 'Map', draw: mapView, part: 'map', isBrief: true, pause: mapPause },
  hosts: { title: 'Hosts', draw: hostsView, part: 'warnings' },
  services: { title: 'Services', draw: servicesView, part: 'backends' },
  ports: { title: 'Ports', draw: portsView, part: 'ports', isBrief: true },
  policy: { title: 'Policy', draw: policyView, part: 'policy', isBrief: true },
  events: { title: 'Events', draw: events.eventsView, isBrief: true },
};
/** Longest wait for an event. The second request does not wait, because rates need two answers. */
const WAIT_MS = 3000;
const PAUSE_MS = 1000;
const PART_PAUSE_MS = 3000;
/** Older data is not shown as the present state. */
const MAX_AGE_MS = 10_000;
const OLD = 'No answer for 10 s: the daemon, weft ui or the connection to it hangs. The present state is unknown.';

/**
 * Returns an element of index.html.
 * @type {(id: 'filter' | 'content' | 'views' | 'live' | 'copied') => HTMLElement}
 */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const narrow = matchMedia('(max-width: 700px)');
const typed = /** @type {HTMLInputElement} */ (byId('filter'));
const current = () => /** @type {ui.View<api.Part, unknown>} */ (VIEWS[view()]);
/**
 * Lists that the user has expanded.
 * @type {Set<string>}
 */
const whole = new Set();
/** @type {(ui.Cluster & { brief: boolean }) | undefined} */
let cluster;
/** @type {api.Event[]} */
let stored = [];
/**
 * The latest answer for the current view: its `name`, and `data` or an `error`. The data is old after the time `until`.
 * @type {{ name?: api.Part, data?: unknown, error?: string, until?: number }}
 */
let part = {};
let answers = 0;
const openedAt = Date.now();
/** @type {number | undefined} */
let seenAt;
/** @type {string | undefined} */
let problem;

const hurryLook = repeat(async (signal) => {
  const brief = Boolean(current().isBrief);
  const all = view() === 'events' && Boolean(parameter('all'));
  const look = await ask('look', { wait_ms: answers < 2 ? 0 : WAIT_MS, after: events.last, cluster: all, brief }, signal);
  answers += 1;
  stored = events.add(look.events);
  cluster = { ...read(look, stored), brief };
  seenAt = Date.now();
  problem = undefined;
  draw();
  return PAUSE_MS;
}, (reason) => {
  problem = reason;
  draw();
});

const hurryPart = repeat(async (signal) => {
  const { part: name, pause } = current();
  if (!name) return Infinity;
  const data = await ask('part', name, signal);
  const rest = pause?.(data) ?? PART_PAUSE_MS;
  part = { name, data, until: Date.now() + Math.max(MAX_AGE_MS, 2 * rest) };
  draw();
  return rest;
}, (error) => {
  part = { name: current().part, error };
  draw();
});

// A request that hangs neither fails nor succeeds.
setInterval(() => {
  const isOld = !problem && Date.now() > (seenAt ?? openedAt) + MAX_AGE_MS;
  const isPartOld = Date.now() > (part.until ?? Infinity);
  if (isOld) problem = OLD;
  if (isPartOld) part = { name: part.name, error: 'The hosts have not answered for some time.' };
  if (isOld || isPartOld) draw();
}, 500);

function draw() {
  const { title, draw: content, part: name, isBrief } = current();
  header();
  document.title = `${title} · ${cluster?.status?.name ?? ''} · weft`;

  const isReady = cluster && (isBrief || !cluster.brief);
  /** @type {ui.Page<unknown> | undefined} */
  const page = cluster && {
    cluster,
    events: stored,
    part: part.name === name ? part : {},
    problem,
    is: filter(typed.value),
    isFiltered: typed.value.trim() !== '',
    isNarrow: narrow.matches,
    isWhole: (list) => whole.has(list),
    redraw: draw,
  };
  show(byId('content'), el('div', { 'data-key': view(), class: `view ${view()}` }, isReady && page && content(page)));
}

/** Shows the views, and whether the page is up to date or the error and what to do. */
function header() {
  show(byId('views'), Object.entries(VIEWS).map(([name, { title }]) =>
    el('a', { href: name === 'overview' ? '/' : `/${name}`, 'aria-current': name === view() && 'page' }, title)));

  document.body.classList.toggle('stale', Boolean(problem));
  const then = seenAt ? ` Last update: ${moment(seenAt)}.` : '';
  show(byId('live'), problem ? told('bad', problem, then) : cluster && told('good', 'live from ', el('b', {}, cluster.status?.name ?? '?')));
}

/** The address for which data was requested last. */
let requested = `${view()} ${parameter('all')}`;

function arrive() {
  typed.value = parameter('filter') ?? '';
  const needed = `${view()} ${parameter('all')}`;
  if (needed !== requested) {
    requested = needed;
    answers = 0;
    if (part.name !== current().part) part = {};
    hurryLook();
    hurryPart();
  }
  draw();
}

/** @type {(address: string) => void} */
function go(address) {
  const before = view();
  history.pushState(null, '', address);
  arrive();
  if (view() !== before) scrollTo(0, 0);
}

/** @type {(text: string) => void} */
function setFilter(text) {
  typed.value = text;
  history.replaceState(null, '', changed({ filter: text }));
  draw();
}

addEventListener('popstate', arrive);
addEventListener('resize', draw);
typed.addEventListener('input', () => setFilter(typed.value));

document.addEventListener('click', async (event) => {
  const target = /** @type {Element} */ (event.target);
  /** @type {ui.Tag | null} */
  const link = target.closest('a[href^="/"]');
  // Another tab would not have the key.
  if (link) {
    event.preventDefault();
    go(/** @type {string} */ (link.getAttribute('href')));
    if (link.dataset.focus) document.getElementById(link.dataset.focus)?.focus();
    return;
  }

  /** @type {ui.Tag | null} */
  const meant = target.closest('[data-only], [data-all], [data-copy], [data-toggle]');
  if (!meant) return;

  const { only, all, copy, toggle } = meant.dataset;
  if (only) setFilter(typed.value === `"${only}"` ? '' : `"${only}"`);
  if (toggle) go(changed({ [toggle]: parameter(toggle) ? undefined : 'yes' }));
  if (all) {
    whole.add(all);
    draw();
  }
  if (copy) {
    // If the browser does not allow copying, the text is selected.
    await navigator.clipboard.writeText(copy).then(() => {
      byId('copied').textContent = 'Copied';
      setTimeout(() => { byId('copied').textContent = ''; }, 1500);
    }, () => getSelection()?.selectAllChildren(meant));
  }
});

document.addEventListener('keydown', (event) => {
  if (event.key === 'Escape' && (parameter('arrow') || parameter('box')) && event.target !== typed) {
    /** @type {ui.Tag | null} */
    const selected = document.querySelector('#drawing [aria-current]');
    go(changed({ arrow: undefined, box: undefined }));
    selected?.focus();
  } else if (event.key === 'Escape' && typed.value) {
    setFilter('');
  } else if (event.key === '/' && event.target !== typed && !event.ctrlKey && !event.metaKey && !event.altKey) {
    event.preventDefault();
    typed.focus();
  }
});

arrive();

// The warnings of all hosts, the worst first.

import { el } from './element.js';
import { some } from './section.js';
import { command, shell, sign } from './words.js';

/** @type {Record<api.Severity, ui.Kind>} */
const SEVERITIES = { error: 'bad', warning: 'warn', note: 'plain' };
const ORDER = ['bad', 'warn', 'plain'];
/** @type {Partial<Record<api.HostState, ui.State>>} */
const UNKNOWN = {
  'no-answer': ['warn', 'The host does not answer, so its warnings are unknown'],
};

/**
 * Until the other hosts have answered, the list has this host's warnings. A warning that several hosts have is listed once.
 * @type {(page: ui.Page<api.HostStatus[]>) => (ui.Warning & ui.Searchable)[]}
 */
export function allWarnings({ cluster, part }) {
  const others = (part.data ?? []).filter((host) => !host.me);
  /** @type {(Partial<api.HostStatus> & { warnings: api.Warning[] })[]} */
  const reports = [{ name: cluster.status?.name, warnings: cluster.warnings }, ...others];
  /** @type {Map<string, ui.Warning>} */
  const all = new Map();
  /** @type {(host: string | undefined, warning: Omit<ui.Warning, 'hosts'>) => void} */
  const add = (host, warning) => {
    if (!all.has(warning.text)) all.set(warning.text, { ...warning, hosts: [] });
    all.get(warning.text)?.hosts.push(host);
  };

  for (const host of reports) {
    for (const warning of host.warnings) add(host.name, { ...warning, kind: SEVERITIES[warning.severity ?? 'warning'] ?? 'warn' });
    const [kind, text] = UNKNOWN[host.state ?? 'ok'] ?? [];
    if (kind && text) add(host.name, { kind, text });
    if (host.omitted) add(host.name, { kind: 'warn', text: 'The host has more warnings', remedy: 'weft status' });
  }

  // A host that is down comes first, and replaces the other hosts' warnings that say so.
  /** @type {ui.Warning[]} */
  const down = cluster.hosts.filter((host) => host.state === 'down').map((host) => {
    const reported = [...all.values()].filter(({ code, subject }) => code === 'host-down' && subject?.name === host.name);
    for (const { text } of reported) all.delete(text);
    return { text: `${host.name} is down`, remedy: shell`weft path ${host.name}`, ...reported.at(0), hosts: [], kind: 'bad' };
  });
  return [...down, ...all.values()]
    .map((warning) => ({ ...warning, words: [warning.text, warning.code, ...warning.hosts] }))
    .sort((a, b) => ORDER.indexOf(a.kind) - ORDER.indexOf(b.kind));
}

/** @type {(warning: ui.Warning) => ui.Tag} */
export const warningItem = ({ kind, text, remedy, hosts }) => el('li', { 'data-key': text, class: kind },
  sign(kind),
  el('p', { title: text }, hosts.length > 0 && el('b', {}, `${some(hosts, 3)}: `), text),
  remedy && command(remedy));

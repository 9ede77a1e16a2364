// The warnings of all hosts, the worst first.

import { el } from './element.js';
import { some } from './section.js';
import { command, shell, sign } from './words.js';

const SEVERITIES = { error: 'bad', warning: 'warn', note: 'plain' };
const ORDER = ['bad', 'warn', 'plain'];
const UNKNOWN = {
  'no-answer': ['warn', 'The host does not answer, so its warnings are unknown'],
  'too-old': ['plain', 'The weft on this host is too old to report its warnings'],
};

/** Until the other hosts have answered, the list has this host's warnings. A warning that several hosts have is listed once. */
export function allWarnings({ cluster, part }) {
  const others = (part.data ?? []).filter((host) => !host.me);
  const reports = [{ name: cluster.status?.name, warnings: cluster.warnings }, ...others];
  const all = new Map();
  const add = (host, warning) => {
    if (!all.has(warning.text)) all.set(warning.text, { ...warning, hosts: [] });
    all.get(warning.text).hosts.push(host);
  };

  for (const host of reports) {
    for (const warning of host.warnings) add(host.name, { ...warning, kind: SEVERITIES[warning.severity] ?? 'warn' });
    const [kind, text] = UNKNOWN[host.state] ?? [];
    if (text) add(host.name, { kind, text });
    if (host.omitted) add(host.name, { kind: 'warn', text: 'The host has more warnings', remedy: 'weft status' });
  }

  // A host that is down comes first, and replaces the other hosts' warnings that say so.
  const down = cluster.hosts.filter((host) => host.state === 'down').map((host) => {
    const reported = [...all.values()].filter(({ code, subject }) => code === 'host-down' && subject?.name === host.name);
    reported.forEach(({ text }) => all.delete(text));
    return { text: `${host.name} is down`, remedy: shell`weft path ${host.name}`, hosts: [], ...reported[0], kind: 'bad' };
  });
  return [...down, ...all.values()]
    .map((warning) => ({ ...warning, words: [warning.text, warning.code, ...warning.hosts] }))
    .sort((a, b) => ORDER.indexOf(a.kind) - ORDER.indexOf(b.kind));
}

export const warningItem = ({ kind, text, remedy, hosts }) => el('li', { 'data-key': text, class: kind },
  sign(kind),
  el('p', { title: text }, hosts.length > 0 && el('b', {}, `${some(hosts, 3)}: `), text),
  remedy && command(remedy));

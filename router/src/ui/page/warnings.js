// The warnings of all hosts, in the order of `weft status --cluster`.

import { el } from './element.js';
import { some } from './section.js';
import { command, sign } from './words.js';

/** @type {Record<api.Severity, ui.Kind>} */
const SEVERITIES = { error: 'bad', warning: 'warn', note: 'plain' };

/**
 * Until the other hosts have answered, the list has this host's warnings.
 * @type {(page: ui.Page<api.Finding[]>) => (ui.Warning & ui.Searchable)[]}
 */
export function allWarnings({ cluster, part }) {
  const isCutOff = cluster.warnings.some(({ code }) => code === 'cut-off');
  const own = cluster.warnings.filter(({ code }) => !(isCutOff && code === 'host-down'));
  const all = part.data ?? own.map((warning) => ({ ...warning, hosts: [], command: null }));
  return all.map((finding) => ({
    ...finding,
    kind: SEVERITIES[finding.severity ?? 'warning'] ?? 'warn',
    // All hosts see the failure of a service or of another host alike, and its text names the place.
    hosts: finding.code === 'host-down' || finding.subject?.kind === 'service' ? [] : finding.hosts,
    words: [finding.text, finding.code, ...finding.hosts],
  }));
}

/** @type {(warning: ui.Warning) => ui.Tag} */
export const warningItem = ({ kind, text, command: remedy, hosts }) => el('li', { 'data-key': text, class: kind },
  sign(kind),
  el('p', { title: text }, hosts.length > 0 && el('b', {}, `${some(hosts, 3)}: `), text),
  remedy && command(remedy),
  hosts.length > 0 && !remedy?.startsWith('weft --on') && el('small', {}, `Commands that name no host are meant for ${some(hosts, 3)}.`));

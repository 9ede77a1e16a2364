// The view of rules, of the connections without one, and of the networks' modes.

import { el } from './element.js';
import { list, missing, pending } from './section.js';
import { NONE, command, count, moment, name, table, told } from './words.js';

/** @type {Record<api.PolicyMode, [kind: ui.Kind, word: string, effect: string]>} */
const MODES = {
  off: ['plain', 'off', 'Its containers reach each other.'],
  watch: ['warn', 'watch', 'Connections without a rule pass, and are recorded.'],
  enforce: ['good', 'enforce', 'Connections without a rule are refused.'],
};

// The API spells out a name such as shop/web.
const QUALIFIED = /^([a-z0-9.-]+),com\.docker\.compose\.project=([a-z0-9][a-z0-9_-]*)(?=$|,|:\d)/;

/** @type {<T extends api.Rule & { networks?: string[] }>(rule: T) => T & ui.Searchable} */
function shown(rule) {
  const [from, to] = [rule.from, rule.to].map((end) => end.replace(QUALIFIED, '$2/$1'));
  return { ...rule, from, to, words: [from, to, ...(rule.networks ?? [])] };
}

/** @type {(page: ui.Page<api.Parts['policy']>) => ui.Content} */
export function policyView(page) {
  const { data } = page.part;
  if (!data) return pending('Policy', page.part);

  const { rules, networks, declarations = [] } = data.policy;
  const suggestions = data.suggestions.map(({ row, command: allow }) => ({ ...shown(row), allow }));
  return [
    list(page, 'Connections without a rule', suggestions.sort((a, b) => b.last - a.last), suggestionTable, {
      max: 10,
      above: missing('Connections', data.silent),
      empty: 'None recorded. weft records them in networks that are internal, watched or enforced.',
    }),
    list(page, 'Rules', rules.map(shown), ruleTable, {
      empty: ['No rules. To find the rules that a network needs: ', command('weft policy watch default')],
    }),
    declarations.length > 0 && list(page, 'Clients that containers admit',
      declarations.map((row) => ({ ...row, words: [row.container, row.node, row.clients] })), declarationTable),
    list(page, 'Networks', networks.map((row) => ({ ...row, words: [row.network, row.mode] })), modeTable),
  ];
}

/** @type {(rows: (api.UnmatchedRow & { allow: string })[]) => ui.Tag} */
const suggestionTable = (rows) => table('Connections without a rule', ['From', 'To', 'Connections', 'Last', 'To allow them'], rows.map((row) => ({
  key: row.allow,
  cells: [name(row.from), row.to, row.connections.toLocaleString('en'), moment(row.last * 1000), command(row.allow)],
})));

/** @type {(rules: api.RuleRow[]) => ui.Tag} */
const ruleTable = (rules) => table('Rules', ['From', 'To', 'Clients', 'Servers', 'Problem'], rules.map((rule) => ({
  key: `${rule.from} ${rule.to}`,
  cells: [name(rule.from), rule.to, count(rule.clients, 'container'), count(rule.servers, 'container'), rule.warning ? told('warn', rule.warning) : NONE],
})));

/** @type {(rows: api.DeclarationRow[]) => ui.Tag} */
const declarationTable = (rows) => table('Clients that containers admit', ['Container', 'Host', 'Clients'], rows.map((row) => ({
  cells: [name(row.container), name(row.node), [row.clients, row.limited && el('p', {}, told('warn', 'Clients in internal and enforced networks still need a rule.'))]],
})));

/** @type {(rows: api.ModeSpec[]) => ui.Tag} */
const modeTable = (rows) => table('Networks', ['Network', 'Policy', 'Effect'], rows.map(({ network, mode }) => {
  const [kind, word, effect] = MODES[mode] ?? ['plain', mode, NONE];
  return { key: network, cells: [name(network), told(kind, word), effect] };
}));

// The advice about the configuration, and the rules that a stranger can use.

import { call } from '../core/api.js';
import { status } from '../core/calls.js';
import { query } from '../core/store.js';
import { h } from '../core/dom.js';
import { count } from '../core/format.js';
import { card, pageHeader, table } from '../parts/basics.js';
import { resourceLink } from '../parts/kinds.js';
import { banner, empty, loaded } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */

const ROWS_MAX = 500;

/** @param {string} text */
const withCode = (text) => text.split('`').map((part, index) => (index % 2 ? h('code', part) : part));

/** @param {Api['Finding']} finding */
function subject({ resource }) {
  const [kind, name] = resource?.split('/') ?? [];
  return kind && name ? resourceLink(kind, name) : '';
}

/** @param {Api['AllAdvice']} advice */
function adviceTable({ findings = [] }) {
  if (!findings.length) return empty('list', 'No advice');
  return table('Advice', findings, (item) => `${item.code}/${item.resource}`, [
    { heading: 'Resource', cell: subject },
    { heading: 'Advice', class: 'prose', cell: (item) => withCode(item.text) },
    { heading: 'Rule', class: 'code muted', cell: (item) => item.code },
  ]);
}

/** @param {Api['Exposure']} exposure */
function openTable({ items, incomplete }) {
  if (!items.length && !incomplete) return empty('list', 'A stranger can reach no backend');
  return [
    incomplete && banner('warning', 'The list is incomplete, because there are too many or too complex rules.'),
    table('Open rules', items.slice(0, ROWS_MAX), (item) => `${item.kind}/${item.name}/${item.rule}/${item.service}`, [
      { heading: 'Route', cell: (item) => resourceLink(item.kind, item.name) },
      { heading: 'Service', cell: (item) => resourceLink('Service', item.service) },
      { heading: 'Example', class: 'prose', cell: (item) => withCode(item.example) },
    ]),
    items.length > ROWS_MAX && h('p.card-footer.small', withCode(`\`raftgate lint --open\` lists all ${count(items.length)}.`)),
  ];
}

export function adviceView() {
  const version = status().data?.revision;
  return [
    pageHeader('Advice', { subtitle: withCode('If a setting is intended, run `raftgate dismiss RULE KIND/NAME`.') }),
    card({ title: 'Probably unintended' }, loaded(query('advice', () => call('advice'), { version }), adviceTable)),
    card({ title: 'Open to strangers' }, loaded(query('exposure', () => call('exposure'), { version }), openTable)),
  ];
}

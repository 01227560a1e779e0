// A form for a consumer with an API key. It suggests the groups that are in use.

import { pathOf } from '../core/api.js';
import { LOCAL, follow } from '../core/calls.js';
import { h } from '../core/dom.js';
import { listed } from '../core/format.js';
import { href } from '../core/place.js';
import { button, card, pageHeader } from '../parts/basics.js';
import { newKey, shownKey } from '../parts/new-key.js';
import { enter, listOf, smallForm } from '../parts/small-form.js';
import { banner } from '../parts/states.js';

/** @typedef {{ groups?: string[] }} Grouped */
/** @typedef {{ name: string, spec: Grouped & { access?: { allow: Grouped[] }, rateLimit?: { groups?: object }, quota?: { groups?: object } } }} Stored */

const SUGGESTED_MAX = 20;

let state = { key: newKey(), created: '' };
addEventListener('hashchange', () => (state = { key: newKey(), created: '' }));

/** @type {(plural: string) => Stored[]} */
const all = (plural) => follow(pathOf([plural], { limit: 1000, ...LOCAL })).data?.items ?? [];

/** @param {string} text */
function suggestions(text) {
  const chosen = listOf(text);
  const policies = all('policies');
  const allowed = (/** @type {Stored} */ { spec }) => spec.access?.allow.flatMap((entry) => entry.groups ?? []) ?? [];
  const limited = policies.flatMap(({ spec }) => Object.keys({ ...spec.rateLimit?.groups, ...spec.quota?.groups }));
  const groups = [...new Set([...policies.flatMap(allowed), ...limited, ...all('consumers').flatMap(({ spec }) => spec.groups ?? [])])];
  const boxes = groups.slice(0, SUGGESTED_MAX).map((group) => {
    const checked = chosen.includes(group);
    const onchange = () => enter('groups', (checked ? chosen.filter((other) => other !== group) : [...chosen, group]).join(', '));
    const allowing = policies.filter((policy) => allowed(policy).includes(group)).map(({ name }) => name);
    return h('label.row', { key: group }, h('input', { type: 'checkbox', checked, onchange }), group, allowing.length > 0 && h('span.small', `allowed by policy ${listed(allowing)}`));
  });
  const strict = policies.filter(({ spec }) => spec.access?.allow.every((entry) => entry.groups?.length));
  const isRefused = strict.length > 0 && !strict.flatMap(allowed).some((group) => chosen.includes(group));
  return [boxes, isRefused && banner('warning', `Without an allowed group, it gets 403 from policy ${listed(strict.map(({ name }) => name))}.`)];
}

export function newConsumerView() {
  const { key, created } = state;
  const header = pageHeader('New consumer', { actions: button('Write YAML instead', { href: href(['new', 'consumers'], { yaml: 1 }) }) });
  if (created) {
    const show = button('Show the consumer', { class: 'primary', href: href(['consumers', created]) });
    return [header, card({ title: `Consumer ${created} is created` }, h('div.stack.padded', shownKey(key), h('div.row', show)))];
  }
  const form = smallForm({
    title: 'Consumer with an API key',
    section: ['Consumer'],
    fields: [
      { name: 'name', label: 'Name', required: true, help: 'The name of the customer or program.' },
      { name: 'groups', label: 'Groups, separated by commas', extra: suggestions },
    ],
    resources: ({ name = '', groups }) => [{ kind: 'Consumer', name, revision: 0, spec: { groups: listOf(groups), apiKeys: [{ name: 'key-1', key }] } }],
    message: 'Add a consumer',
    back: href(['consumers']),
    done: ({ name = '' }) => (state = { key, created: name }),
  });
  return [header, form];
}

// The largest callers, the requests in progress and the blocks, and the callers that a policy would have refused.

import { call, pathOf } from '../core/api.js';
import { mayWrite, poll } from '../core/calls.js';
import { h, withFields } from '../core/dom.js';
import { clock, count, duration, fromNow, listed, percent, rate, sentence } from '../core/format.js';
import { href, place, setParameters } from '../core/place.js';
import { query, reload } from '../core/store.js';
import { button, card, field, pageHeader, parameterSelect, table } from '../parts/basics.js';
import { isWriting, notify, perform } from '../parts/notices.js';
import { empty, loaded, partial } from '../parts/states.js';

/** @import { Api, Parameters } from '../core/api.js' */

/** The text of a name that the client's scope hides. */
const HIDDEN = '[hidden]';

/**
 * Sends a block or its end, and reports which nodes apply it.
 * @param {'blocks' | 'unblocks'} path
 * @param {{ kind: string, name: string, for?: string, message?: string }} request
 */
async function change(path, { kind, name, message, ...rest }) {
  const json = { [kind === 'consumer' ? 'consumers' : 'addresses']: [name], ...rest };
  /** @type {Api['Invalidation']} */
  const { live, members, warnings } = await call(`${path}?wait=live`, { method: 'POST', json, message });
  const late = (members ?? []).filter((member) => !member.live).map((member) => `node ${member.id}`);
  const action = `The ${path === 'blocks' ? 'block' : 'end of the block'} of ${name}`;
  const result = live ? `${action} is live on all nodes.` : `${action} is stored, but not confirmed by ${listed(late) || 'any node'}.`;
  notify(live && !warnings.length ? 'good' : 'warning', [result, ...warnings.map(sentence)].join(' '));
}

/**
 * Returns the button that fills in the form, so that a block takes a second, deliberate step.
 * @param {string} kind
 * @param {string} name
 */
function blockButton(kind, name) {
  function onclick() {
    setParameters({ kind: kind === 'consumer' ? kind : '', block: name });
    document.getElementById('block-reason')?.focus();
  }
  return name !== HIDDEN && button('Block…', { onclick, 'aria-label': `Block ${name}` });
}

/**
 * @param {string} by
 * @param {Api['Callers']} callers
 */
function callerTable(by, { items, total, error, missing }) {
  const share = (/** @type {number} */ part, /** @type {number} */ whole) => (whole ? `${percent(part / whole)}%` : '–');
  const rows = table('Largest callers', items, (caller) => `${items.indexOf(caller)} ${caller.name}`, [
    { heading: by === 'consumer' ? 'Consumer' : 'Address', class: 'code', cell: (caller) => caller.name },
    { heading: 'Requests/s', class: 'number', cell: (caller) => rate(caller.rate) },
    { heading: 'Open', class: 'number', cell: (caller) => count(caller.open) },
    { heading: 'Backend time', class: 'number', cell: (caller) => `${percent(caller.timeShare)}%` },
    { heading: 'Refused', class: 'number wide', cell: (caller) => share(caller.refused, caller.requests) },
    { heading: 'Failed', class: 'number wide', cell: (caller) => share(caller.failed, caller.requests) },
    { heading: 'Action', class: 'number', cell: (caller) => blockButton(by, caller.name) },
  ]);
  const bound = error > 0 ? ` There are too many to count each, so a rate may be up to ${rate(error)}/s too low.` : '';
  const note = h('p.card-note', `All callers together send ${rate(total.rate)} requests per second.${bound}`);
  return [partial(missing), items.length ? [rows, note] : !missing.length && empty('pulse', `No ${by} has sent a request in the last 10 seconds`)];
}

/** @param {Api['OpenRequests']} open */
function openTable({ items, matches, missing }) {
  const rows = table('Open requests', items, (request) => items.indexOf(request), [
    { heading: 'Age', class: 'number', cell: (request) => duration(request.duration) },
    { heading: 'Request', class: 'code long', cell: ({ method, host, path }) => `${method} ${host}${path}` },
    { heading: 'Caller', class: 'code', cell: (request) => [request.consumer, h('div.small', request.client)] },
    { heading: 'Route', class: 'wide', cell: (request) => request.route },
    { heading: 'Waits for', cell: (request) => request.waitsFor },
    { heading: 'Node', class: 'number muted wide', cell: (request) => request.node },
  ]);
  const note = matches > items.length && h('p.card-note', `These are the oldest ${items.length} of ${count(matches)}.`);
  return [partial(missing), items.length ? [rows, note] : !missing.length && empty('check', 'No request is open')];
}

/** @param {Api['Blocks']} blocks */
function blockTable({ items, total, missing }) {
  const unblock = (/** @type {Api['Block']} */ { kind, name }) =>
    button('Unblock', { 'aria-label': `Unblock ${name}`, disabled: isWriting(), onclick: () => perform(() => change('unblocks', { kind, name })) });
  const rows = table('Blocks', items, ({ kind, name, prefixes }) => `${kind} ${name} ${prefixes.join()}`, [
    { heading: 'Caller', class: 'code', cell: ({ kind, name }) => (kind === 'consumer' ? `consumer ${name}` : name) },
    { heading: 'Routes', class: 'wide', cell: (block) => block.prefixes.map((prefix) => `${prefix}*`).join(', ') || 'all' },
    { heading: 'Ends', cell: (block) => fromNow(block.until) },
    { heading: 'Hits', class: 'number', cell: (block) => count(block.hits) },
    { heading: 'Author', class: 'long wide', cell: (block) => [block.actor, h('div.small', block.message)] },
    { heading: 'Action', class: 'number', cell: unblock },
  ]);
  const note = total > items.length && h('p.card-note', `These are the ${items.length} of ${count(total)} with the most hits.`);
  return [partial(missing), items.length ? [rows, note] : empty('shield', 'No caller is blocked')];
}

function blockForm() {
  const { block = '', kind = '' } = place().parameters;
  const onsubmit = withFields(({ name = '', period = '', message }) =>
    perform(async () => {
      await change('blocks', { kind, name, for: period, message });
      setParameters({ kind: '', block: '' });
    }),
  );
  const kinds = parameterSelect('Kind of block', 'kind', [['', 'Address or network'], ['consumer', 'Consumer']]);
  return h(
    'form.row.filters',
    { onsubmit },
    kinds,
    field('Caller', { name: 'name', required: true, value: block }),
    field('Duration', { name: 'period', required: true, value: '1h' }),
    field('Reason', { id: 'block-reason', name: 'message' }),
    button('Block', { type: 'submit', class: 'danger', disabled: isWriting() }),
  );
}

/** @param {Parameters} filter */
function openCard(filter) {
  // This list is not polled, because each call is audited.
  const path = pathOf(['open-requests'], { ...filter, limit: 20 });
  const aside = button('Refresh', { onclick: () => reload() });
  return card({ title: 'Open requests', aside }, loaded(query(path, () => call(path)), openTable));
}

export function callersView() {
  const header = pageHeader('Callers', { subtitle: 'The largest callers of all nodes in the last 10 to 15 seconds, and their blocks.' });
  if (!mayWrite()) return [header, h('div.card', empty('lock', 'Your account may not see this', 'Only editors and admins see the addresses of clients.'))];
  const { by, order, route, service } = place().parameters;
  const filter = { route, service };
  const fields = [field('Route', { name: 'route', placeholder: 'any', value: route ?? '' }), field('Service', { name: 'service', placeholder: 'any', value: service ?? '' })];
  const aside = h(
    'div.row.wrap',
    parameterSelect('Kind of callers', 'by', [['', 'Addresses'], ['consumer', 'Consumers']]),
    parameterSelect('Order', 'order', [['', 'Most load'], ['errors', 'Most refused and failed']]),
  );
  const callers = poll(pathOf(['callers'], { ...filter, by, order, top: 10 }));
  return [
    header,
    h('form.card.filters', { onsubmit: withFields(setParameters) }, fields, button('Filter', { type: 'submit' })),
    card({ title: 'Largest callers', aside }, loaded(callers, (data) => callerTable(by || 'address', data))),
    card({ title: 'Blocks' }, blockForm(), loaded(poll('blocks'), blockTable)),
    openCard(filter),
  ];
}

/**
 * Shows the effect that a policy's sections with `reportOnly` would have had.
 * @param {string} name
 */
export function reportOnlyCard(name) {
  /** @type {Api['PolicyReport'] | undefined} */
  const report = poll(pathOf(['policies', name, 'report'])).data;
  const sections = report?.sections.filter((section) => section.wouldRefuse !== null) ?? [];
  if (!report || !sections.length) return null;
  const { callers, since, error, missing } = report;
  const notes = [since && `The first was at ${clock(since, true)}.`, error > 0 && `A caller's count may be up to ${count(error)} too low.`];
  const link = (/** @type {Api['UnrefusedCaller']} */ { kind, name }) => (kind === 'consumer' && name !== HIDDEN ? h('a', { href: href(['consumers', name]) }, name) : name);
  return card(
    { title: 'Would have been refused' },
    partial(missing),
    table('Sections that only report', sections, (section) => section.name, [
      { heading: 'Section', class: 'code', cell: (section) => section.name },
      { heading: 'Setting', cell: (section) => section.summary },
      { heading: 'Requests', class: 'number', cell: (section) => count(section.wouldRefuse ?? 0) },
    ]),
    callers.length > 0 &&
      table('Their callers', callers, (caller) => callers.indexOf(caller), [
        { heading: 'Caller', class: 'code', cell: link },
        { heading: 'Requests', class: 'number', cell: (caller) => count(caller.requests) },
      ]),
    h('p.card-note', [...notes, 'The counts begin again when the policy changes or a node restarts.'].filter(Boolean).join(' ')),
  );
}

// A form for a few fields of a spec. It checks them with a dry run, and writes them in one revision.

import { call, pathOf } from '../core/api.js';
import { latestRevision } from '../core/calls.js';
import { h, withFields, withText } from '../core/dom.js';
import { fieldOf } from '../core/schema.js';
import { query, redraw } from '../core/store.js';
import { button, card, field } from './basics.js';
import { DRY_RUN, impactOf } from './impact.js';
import { isWriting, perform, reportWrite } from './notices.js';
import { banner, consent, findings, hasPassed, verdict } from './states.js';

/** @import { Api, Parameters } from '../core/api.js' */
/** @import { Child } from '../core/dom.js' */

/** @typedef {Record<string, string>} Entries */
/** @typedef {{ kind: string, name: string, spec: any, revision: number }} Resource */
/** @typedef {{ name: string, label: string, value?: string | number, help?: string, required?: boolean, extra?: (text: string) => Child }} Field */

/**
 * @typedef {object} Form
 * @property {string} title
 * @property {string[]} section The kind, and the path of the object that has the fields.
 * @property {Field[]} fields
 * @property {(entries: Entries) => Resource[]} resources The new specs, each with the revision that it replaces, or 0.
 * @property {string} message
 * @property {string} back The link that leaves the form.
 * @property {Child} [note]
 * @property {(entries: Entries) => unknown} [done]
 */

const TYPING_PAUSE_MS = 300;

/** @type {Entries} */
let typed = {};
/** The entries after the last pause in typing. */
let checked = typed;
/** @type {number | undefined} */
let typingTimer;
addEventListener('hashchange', () => (typed = checked = {}));

/**
 * @param {string} name
 * @param {string} text
 */
export function enter(name, text) {
  typed = { ...typed, [name]: text };
  clearTimeout(typingTimer);
  typingTimer = setTimeout(() => ((checked = typed), redraw()), TYPING_PAUSE_MS);
  redraw();
}

export const listOf = (text = '') => text.split(',').map((item) => item.trim()).filter(Boolean);

/** Returns any other text as it is, so that the node says what is wrong with it. */
export const numberOf = (text = '') => (/^\d+$/.test(text) ? Number(text) : text || undefined);

/**
 * @param {Resource[]} resources
 * @param {string} message
 * @param {Parameters} parameters
 * @returns {Promise<Api['WriteResult']>}
 */
function write(resources, message, parameters) {
  const preconditions = resources.map(({ kind, name, revision }) => ({ kind, name, revision }));
  const operations = resources.map(({ kind, name, spec }) => ({ op: 'put', kind, name, spec }));
  return call(pathOf(['transactions'], parameters), { method: 'POST', json: { preconditions, operations }, message });
}

/** @param {Form} form */
export function smallForm({ title, section: [kind = '', ...path], fields, resources, message, back, note, done = () => (location.hash = back) }) {
  const entries = Object.fromEntries(fields.map(({ name, value = '' }) => [name, (checked[name] ?? String(value)).trim()]));
  const written = resources(entries);
  const isComplete = fields.every(({ name, required }) => !required || entries[name]);
  const tried = isComplete ? query(`form ${location.hash}`, () => write(written, message, DRY_RUN), { version: `${latestRevision()} ${JSON.stringify(written)}` }) : null;
  const dryRun = tried && { ...tried, isCurrent: tried.isCurrent && checked === typed };
  const onsubmit = withFields(() =>
    perform(async () => {
      reportWrite(await write(written, message, { wait: 'live', ...consent(dryRun?.data) }));
      done(entries);
    }),
  );
  const inputs = fields.map(({ name, label, value = '', help, required, extra }) => {
    const text = typed[name] ?? String(value);
    const input = field(label, { name, required, value: text, 'aria-describedby': `help-${name}`, oninput: withText((text) => enter(name, text)) });
    const description = help ?? fieldOf(kind, [...path, name]).schema?.description?.replaceAll('`', '');
    return h('div.described', { key: name }, input, h('p.small', { id: `help-${name}` }, description), extra?.(text));
  });
  const errors = (dryRun?.error?.errors ?? []).map(({ path, message }) => `${fields.find(({ name }) => path.split('/').includes(name))?.label ?? path}: ${message}`);
  if (dryRun?.error?.status === 412) errors.push('The name is taken, or the resource has changed. Choose another name, or open the form again.');
  const found = errors.length ? [...new Set(errors)].map((text) => banner('bad', text)) : dryRun && [findings(dryRun), impactOf(dryRun.data)];
  const save = button('Save', { type: 'submit', icon: 'check', class: 'primary', disabled: !dryRun || !hasPassed(dryRun) || isWriting() });
  const footer = h('div.card-footer', dryRun ? verdict(dryRun) : h('span'), h('div.row.wrap', button('Cancel', { href: back }), save));
  return h('form.small-form', { onsubmit }, card({ title }, h('div.stack.padded', note, inputs, found), footer));
}

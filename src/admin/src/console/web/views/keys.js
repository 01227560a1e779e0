// A consumer's keys and their recent use.

import { call, pathOf } from '../core/api.js';
import { LOCAL, follow, mayWrite, poll } from '../core/calls.js';
import { h, withFields } from '../core/dom.js';
import { ago, count } from '../core/format.js';
import { redraw } from '../core/store.js';
import { button, card, field, table } from '../parts/basics.js';
import { newKey, shownKey } from '../parts/new-key.js';
import { isWriting, perform, reportWrite } from '../parts/notices.js';
import { loaded, partial } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */
/** @import { Kind } from '../core/calls.js' */
/** @import { Result } from '../core/store.js' */

/** @typedef {{ name: string, key?: string, expiresAt?: string }} Key */
/** @typedef {{ revision: number, spec: { apiKeys?: Key[] } }} Stored */

/** The key that was just generated, and the name of the key whose revocation awaits confirmation. */
let state = { generated: '', doomed: '' };
addEventListener('hashchange', () => (state = { generated: '', doomed: '' }));

/**
 * Replaces the keys, unless the consumer has changed since it was shown.
 * @param {string} consumer
 * @param {Stored} stored
 * @param {{ apiKeys: Key[], message: string, generated?: string, revoke?: 'true' }} change
 */
const write = (consumer, { revision, spec }, { apiKeys, message, generated = '', revoke }) =>
  perform(async () => {
    const options = { method: 'PUT', json: { ...spec, apiKeys }, message, headers: { 'if-match': `"${revision}"` } };
    reportWrite(await call(pathOf(['consumers', consumer], { wait: 'live', revoke }), options));
    state = { generated, doomed: '' };
  });

/**
 * @param {string} consumer
 * @param {Stored} stored
 * @param {string} name
 */
function revocation(consumer, stored, name) {
  const choose = (/** @type {string} */ doomed) => () => ((state.doomed = doomed), redraw());
  if (state.doomed !== name) return button('Revoke…', { class: 'danger', 'aria-label': `Revoke… ${name}`, onclick: choose(name) });
  const apiKeys = (stored.spec.apiKeys ?? []).filter((key) => key.name !== name);
  const onclick = () => write(consumer, stored, { apiKeys, revoke: 'true', message: `Revoke key ${name} of ${consumer}` });
  return [button(`Revoke ${name}`, { class: 'danger', disabled: isWriting(), onclick }), ' ', button('Keep it', { onclick: choose('') })];
}

/**
 * @param {string} consumer
 * @param {Stored} stored
 * @param {string[]} taken The credentials that exist or were used, whose counts a new key must not inherit.
 */
function generation(consumer, stored, taken) {
  const keys = stored.spec.apiKeys ?? [];
  const free = Array.from({ length: taken.length + 1 }, (_, index) => `key-${index + 1}`).find((name) => !taken.includes(`key ${name}`)) ?? '';
  const onsubmit = withFields((fields) => {
    const [name, key] = [fields.name || free, newKey()];
    write(consumer, stored, { apiKeys: [...keys, { name, key, expiresAt: fields.expiresAt || undefined }], message: `Add key ${name} to ${consumer}`, generated: key });
  });
  const submit = button('Generate a key', { type: 'submit', icon: 'key', disabled: isWriting() });
  return h('form.card-footer.ends', { key: stored.revision, onsubmit }, field('Name of a new key', { name: 'name', placeholder: free }), field('Expires on (optional)', { name: 'expiresAt', placeholder: 'YYYY-MM-DD' }), submit);
}

/**
 * @param {Kind} kind
 * @param {string} consumer
 * @param {boolean} isOwn False if a controller manages the consumer.
 */
export function keysCard(kind, consumer, isOwn) {
  /** @type {Result<Api['ConsumerUse']>} */
  const use = poll(pathOf([kind.plural, consumer, 'use']));
  const mayChange = isOwn && mayWrite(kind);
  /** @param {Stored} stored */
  function show(stored) {
    const uses = new Map(use.data?.credentials.map((it) => [it.credential, it]));
    const keys = new Map(stored.spec.apiKeys?.map(({ name }) => [`key ${name}`, name]));
    const credentials = [...new Set([...keys.keys(), ...uses.keys()])];
    const lastUse = (/** @type {string | undefined} */ time) => (time ? ago(time) : use.data ? 'not since the nodes started' : '–');
    const action = (/** @type {string} */ credential) => {
      const name = keys.get(credential);
      return name ? mayChange && revocation(consumer, stored, name) : credential.startsWith('key ') && h('span.muted', 'revoked');
    };
    const rows = table('Credentials', credentials, (credential) => credential, [
      { heading: 'Credential', class: 'name', cell: (credential) => keys.get(credential) ?? credential },
      { heading: 'Last used', cell: (credential) => lastUse(uses.get(credential)?.lastUsedAt) },
      { heading: 'Expires', class: 'wide', cell: (credential) => stored.spec.apiKeys?.find(({ name }) => name === keys.get(credential))?.expiresAt ?? '–' },
      { heading: 'Requests', class: 'number wide', cell: (credential) => count(uses.get(credential)?.requests ?? 0) },
      { heading: 'Action', class: 'number', cell: action },
    ]);
    return [partial(use.data?.missing), state.generated && h('div.stack.padded', shownKey(state.generated)), credentials.length > 0 && rows, mayChange && generation(consumer, stored, credentials)];
  }
  return card({ title: 'Keys and use', aside: 'On all nodes, since they started' }, loaded(follow(pathOf([kind.plural, consumer], LOCAL)), show));
}

// The client's own rights, and the accounts with their tokens.

import { call, pathOf } from '../core/api.js';
import { LOCAL, poll, whoami } from '../core/calls.js';
import { h } from '../core/dom.js';
import { clock, command, day } from '../core/format.js';
import { place, setParameters } from '../core/place.js';
import { redraw } from '../core/store.js';
import { badge, button, card, copyButton, facts, pageHeader, table } from '../parts/basics.js';
import { isWriting, notify, perform } from '../parts/notices.js';
import { banner, empty, loaded } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */
/** @import { Result } from '../core/store.js' */

const CHANGES_SHOWN = 20;

/** The ID of the token whose revocation awaits confirmation. @type {string | null} */
let revoking = null;

/** @param {Uint8Array} bytes */
const hex = (bytes) => [...bytes].map((byte) => byte.toString(16).padStart(2, '0')).join('');
/** @param {number} length */
const randomHex = (length) => hex(crypto.getRandomValues(new Uint8Array(length)));

/**
 * Generates a token, and sends only its hash to the node.
 * @param {string} account
 */
async function createToken(account) {
  const text = command(['token', 'create', account]);
  if (!isSecureContext) return notify('neutral', ['Browsers compute hashes only over HTTPS or on localhost. Use this command:', h('pre.selectable', text)]);
  const id = randomHex(8);
  const token = `rgt_${id}_${randomHex(32)}`;
  const sha256 = hex(new Uint8Array(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(token))));
  await call(pathOf(['accounts', account, 'tokens', id]), { method: 'PUT', json: { sha256 } });
  notify('neutral', [`This token of ${account} is valid for 90 days, and is shown only once:`, h('pre.selectable', token)]);
}

/**
 * @param {Api['Account']} account
 * @param {Api['Token']} token
 */
function tokenLine(account, { id, description, expiresAt, expired }) {
  /** @param {string | null} next */
  function confirm(next) {
    revoking = next;
    redraw();
  }
  const revoke = () =>
    perform(async () => {
      await call(pathOf(['accounts', account.name, 'tokens', id]), { method: 'DELETE' });
      notify('good', `Token ${id} is revoked.`);
    });
  const actions =
    revoking === id
      ? [button('Revoke permanently', { class: 'danger', onclick: revoke }), copyButton('Copy as command', () => command(['token', 'revoke', id])), button('Keep', { onclick: () => confirm(null) })]
      : h('button.action', { type: 'button', 'aria-label': `Revoke ${id}`, onclick: () => confirm(id) }, 'Revoke');
  const expiry = expired ? badge('bad', 'expired') : h('span.small', expiresAt ? `until ${day(expiresAt)}` : 'no expiry');
  return h('div.row.wrap.token', { key: id }, h('code', id), description && h('span.muted', description), expiry, actions);
}

/** @param {object | null | undefined} fields */
function lists(fields) {
  const given = Object.entries(fields ?? {}).filter(([, values]) => Array.isArray(values) && values.length);
  return given.map(([name, values]) => h('div', h('span.muted', `${name}: `), h('code', values.join(', '))));
}

/** @param {{ items: Api['Account'][], continue?: string }} page */
function accountTable(page) {
  const add = (/** @type {Api['Account']} */ { name }) => button('New token', { icon: 'plus', disabled: isWriting(), onclick: () => perform(() => createToken(name)) });
  const rows = table('Accounts', page.items, (account) => account.name, [
    { heading: 'Account', cell: (account) => h('span.name', account.name) },
    { heading: 'Role', class: 'wide', cell: ({ spec }) => badge(spec.role === 'admin' ? 'accent' : 'neutral', spec.role) },
    { heading: 'Scope', class: 'long wide', cell: ({ spec }) => (spec.scope ? lists(spec.scope) : h('span.muted', 'everything')) },
    { heading: 'Credentials', cell: (account) => [account.tokens.map((token) => tokenLine(account, token)), lists(account.spec)] },
    { heading: 'Action', class: 'number', cell: add },
  ]);
  const hint = h('span.small', 'To add or change an account, run ', h('code', 'raftgate account set'), '.');
  return [rows, h('div.card-footer', hint, page.continue && button('Next page', { onclick: () => setParameters({ after: page.continue }) }))];
}

/** @param {Api['AccessEvent'][]} changes */
const changeTable = (changes) =>
  table('Changes of accounts', changes.slice(0, CHANGES_SHOWN), (change) => `${change.at} ${change.account} ${change.change}`, [
    { heading: 'Time', class: 'muted', cell: ({ at }) => `${day(at)}, ${clock(at)}` },
    { heading: 'Account', cell: (change) => h('span.name', change.account) },
    { heading: 'Change', class: 'folded', cell: (change) => [change.change, ' ', h('code.muted', change.token)] },
    { heading: 'By', class: 'wide', cell: (change) => change.actor },
    { heading: 'Message', class: 'muted long wide', cell: (change) => change.message },
  ]);

/** @param {Api['Identity']} client */
const ownRights = ({ name, role, scope, credential, expiresAt }) => [
  credential === 'none' && banner('warning', 'This admin API is open: every client that reaches its address is an admin.'),
  facts([
    ['Name', name],
    ['Role', role],
    ['Scope', scope ? lists(scope) : 'everything'],
    ['Credential', h('code', credential)],
    ['Expires', expiresAt && day(expiresAt)],
  ]),
];

function noAccounts() {
  const text = command(['access', 'init']);
  const explanation = ['Accounts give each team and job its own role and scope. ', h('code', 'raftgate access init'), ' creates the first admin, and closes every open admin API permanently.'];
  return empty('key', 'This cluster has no accounts yet', explanation, copyButton('Copy command', () => text));
}

export function accessView() {
  const header = [pageHeader('Access'), card({ title: 'You' }, loaded(whoami(), ownRights))];
  // A refused call would appear in the audit log.
  if (whoami().data?.role !== 'admin') return [header, card({ title: 'Accounts' }, empty('lock', 'Only admins see the accounts'))];
  /** @type {Result<Api['AccessHistory']>} */
  const access = poll(pathOf(['access'], LOCAL));
  const accounts = () => loaded(poll(pathOf(['accounts'], { continue: place().parameters.after, ...LOCAL })), accountTable);
  return [
    header,
    card({ title: 'Accounts' }, loaded(access, ({ initialized }) => (initialized ? accounts() : noAccounts()))),
    access.data?.initialized && card({ title: 'Recent changes' }, changeTable(access.data.changes)),
  ];
}

// The pages before the client's identity is known.

import { hasToken, setToken } from '../core/api.js';
import { h, withFields } from '../core/dom.js';
import { sentence } from '../core/format.js';
import { beginLogin, login } from '../core/login.js';
import { redraw, reset } from '../core/store.js';
import { button, field } from '../parts/basics.js';
import { banner, failure, loading } from '../parts/states.js';
import { brand } from './shell.js';

/** @import { ApiError } from '../core/api.js' */

let isMalformed = false;

/** @param {Record<string, string>} fields */
function signIn({ token = '' }) {
  const bare = token.replace(/^Bearer\s+/i, '');
  isMalformed = !/^[!-~]+$/.test(bare);
  if (isMalformed) return redraw();
  setToken(bare);
  reset();
}

/** @param {ApiError} refusal */
export function signInView(refusal) {
  if (login.isBusy) return splash();
  const reason = isMalformed ? 'a token consists of visible ASCII characters, without spaces' : (login.failure ?? (hasToken() && refusal.message));
  const form = h(
    'form.stack',
    { onsubmit: withFields(signIn) },
    login.issuer && button(`Sign in with ${new URL(login.issuer).host}`, { type: 'button', class: 'primary', onclick: beginLogin }),
    h('p.muted', login.issuer ? 'Or use' : 'Sign in with', ' a token of the admin API. An admin creates one with ', h('code', 'raftgate token create'), '.'),
    reason && h('div', { role: 'alert' }, banner('bad', sentence(reason))),
    field('Token', { name: 'token', type: 'password', required: true, autofocus: true }),
    button('Sign in', { type: 'submit', class: login.issuer ? '' : 'primary' }),
    h('p.small', 'The token is kept until you close this tab.'),
  );
  return h('main.gate', h('div.card', h('h1.brand', brand()), form));
}

/** @param {ApiError} [error] */
export const splash = (error) => h('main.gate', h('div.card', h('h1.brand', brand()), error ? failure(error) : loading()));

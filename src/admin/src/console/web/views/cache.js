// The card of a route's cache: its hit ratio, and a form for purges.

import { asApiError, call, pathOf } from '../core/api.js';
import { mayWrite, poll } from '../core/calls.js';
import { h, withFields } from '../core/dom.js';
import { percent, sentence } from '../core/format.js';
import { redraw } from '../core/store.js';
import { button, card, field } from '../parts/basics.js';
import { banner, loaded } from '../parts/states.js';
import { pathOfRoute } from './path.js';

/** @import { Api } from '../core/api.js' */
/** @import { Kind } from '../core/calls.js' */

/** @type {{ route: string, isDone: boolean, text: string } | null} */
let outcome = null;

/**
 * @param {string} route
 * @param {string} text A URL or path, which may end with `*`, a tag, or nothing.
 */
async function purge(route, text) {
  const isUrl = /^(\/|https?:\/\/)/.test(text);
  const selector = !text ? {} : !isUrl ? { tag: text } : text.endsWith('*') ? { prefix: text.slice(0, -1) } : { url: text };
  try {
    /** @type {Api['Invalidation']} */
    const { live, members } = await call('purges?wait=live', { method: 'POST', json: { route, ...selector } });
    const missing = (members ?? []).filter((member) => !member.live).map((member) => `node ${member.id} (${member.reason})`);
    outcome = { route, isDone: Boolean(live), text: live ? 'Purged on all nodes.' : `Purged, but not confirmed by ${missing.join(', ')}.` };
  } catch (error) {
    const { message, errors } = asApiError(error);
    outcome = { route, isDone: false, text: sentence(errors[0]?.message ?? message) };
  }
  redraw();
}

/** @param {Api['CacheUse']} use */
function ratio({ requests }) {
  const { hit = 0, stale = 0, revalidated = 0, miss = 0, bypass = 0 } = requests;
  const total = hit + stale + revalidated + miss;
  const counts = `${hit} fresh, ${stale} stale, ${revalidated} revalidated, ${miss} missed and ${bypass} bypassed since the nodes started.`;
  return h('p', total > 0 && h('strong', `Hit ratio ${percent((hit + stale) / total)}%: `), counts);
}

/**
 * @param {Kind} kind
 * @param {string} name
 */
export function cacheCard(kind, name) {
  const policies = (pathOfRoute(kind, name).data?.rules ?? []).flatMap((rule) => [rule, ...rule.backends]).flatMap((owner) => owner.policies);
  if (kind.name !== 'Route' || !policies.some((policy) => policy.state === 'applies' && policy.sections.includes('cache'))) return null;
  const form = h(
    'form.stack',
    { onsubmit: withFields(({ selector = '' }) => purge(name, selector.trim())) },
    field('URL, prefix ending in *, or tag; empty for the whole route', { name: 'selector' }),
    h('div.row', button('Purge', { type: 'submit' })),
    outcome?.route === name && h('div', { role: 'status' }, banner(outcome.isDone ? 'neutral' : 'bad', outcome.text)),
  );
  return card({ title: 'Cache' }, h('div.stack.padded', loaded(poll(pathOf([kind.plural, name, 'cache'])), ratio), mayWrite(kind) && form));
}

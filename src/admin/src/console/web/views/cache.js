// The card of a route's cache: its hit ratio, the reasons for not storing, and a form for purges.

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

const REASONS_SHOWN = 5;
/** The meaning of each `detail`. @type {Record<string, string>} */
const REASONS = {
  cookie: 'The request has cookies. List those that do not matter in cookies.ignore.',
  identity: 'The request identifies its client, and the response is not marked as public.',
  'set-cookie': 'The response sets a cookie.',
  'no-lifetime': 'The response states no lifetime. Set defaultTtl or ttlByStatus.',
  'no-store': 'The response says no-store.',
  'no-cache': 'The response says no-cache, and has no validator.',
  private: 'The response says private.',
  expired: 'The response has expired, and has no validator.',
  size: 'The body exceeds maxObjectSize.',
  memory: 'Other arriving bodies have used up the memory for them.',
  status: 'The status describes one request.',
  request: 'The request is HEAD, or says no-store.',
  vary: 'The response varies on too many headers.',
  stream: 'The response is an event stream.',
  trailers: 'The response announces trailers.',
};

/** @type {{ route: string, isDone: boolean, text: string } | null} */
let outcome = null;

/**
 * @param {string} route
 * @param {string} text A URL or path, which may end with `*`, tags, or nothing.
 */
async function purge(route, text) {
  const isUrl = /^(\/|https?:\/\/)/.test(text);
  const selector = !text ? {} : !isUrl ? { tags: text.split(/[\s,]+/).filter(Boolean) } : text.endsWith('*') ? { prefix: text.slice(0, -1) } : { url: text };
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
function ratio({ requests, notStored }) {
  const { hit = 0, stale = 0, revalidated = 0, miss = 0, bypass = 0 } = requests;
  const total = hit + stale + revalidated + miss;
  const counts = `${hit} fresh, ${stale} stale, ${revalidated} revalidated, ${miss} missed and ${bypass} bypassed since the nodes started.`;
  const commonest = Object.entries(notStored).sort(([, one], [, other]) => other - one);
  const reasons = commonest.slice(0, REASONS_SHOWN).map(([reason, count]) => h('p', h('strong', `${count} not stored `), h('code', reason), ` ${REASONS[reason] ?? ''}`));
  return [h('p', total > 0 && h('strong', `Hit ratio ${percent((hit + stale) / total)}%: `), counts), ...reasons];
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
    field('URL, prefix ending in *, or tags; empty for the whole route', { name: 'selector' }),
    h('div.row', button('Purge', { type: 'submit' })),
    outcome?.route === name && h('div', { role: 'status' }, banner(outcome.isDone ? 'neutral' : 'bad', outcome.text)),
  );
  return card({ title: 'Cache' }, h('div.stack.padded', loaded(poll(pathOf([kind.plural, name, 'cache'])), ratio), mayWrite(kind) && form));
}

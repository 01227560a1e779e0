// Shows what is open at a service's endpoints, and drains and resumes them.

import { asApiError, call, pathOf } from '../core/api.js';
import { kindNamed, mayWrite } from '../core/calls.js';
import { h } from '../core/dom.js';
import { clock, counted, listed, sentence } from '../core/format.js';
import { query, redraw, reload } from '../core/store.js';
import { button } from '../parts/basics.js';
import { banner } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */

/** The marks that were set on this page, whose drains it completes. @type {Set<string>} */
const draining = new Set();
/** @type {{ service: string, text: string } | null} */
let failure = null;

/** @type {(service: string, target: string) => string} */
const markPath = (service, target) => pathOf(['services', service, 'marks', target]);

/**
 * @param {string} service
 * @param {string} target
 * @param {boolean} isMarked
 */
async function setMark(service, target, isMarked) {
  const path = markPath(service, target);
  failure = null;
  try {
    await call(path, isMarked ? { method: 'PUT', json: {} } : { method: 'DELETE' });
    draining[isMarked ? 'add' : 'delete'](path);
  } catch (error) {
    failure = { service, text: sentence(asApiError(error).message) };
  }
  reload();
  redraw();
}

/** @param {Api['Open'][]} all */
function openText(all) {
  /** @type {(key: keyof Api['Open'], noun: string) => string[]} */
  const part = (key, noun) => {
    const sum = all.reduce((total, open) => total + open[key], 0);
    return sum ? [counted(sum, noun)] : [];
  };
  return [...part('requests', 'request'), ...part('websockets', 'WebSocket'), ...part('streams', 'stream'), ...part('connections', 'connection')].join(', ');
}

/**
 * Describes what all nodes have open at an address.
 * @param {Api['EndpointViews']} views
 * @param {string} address
 */
export const openAt = (views, address) => openText((views.nodes ?? []).flatMap((view) => view.open?.[address] ?? []));

/**
 * Repeats a drain, which ends the endpoint's streams, and describes its state.
 * @param {string} service
 * @param {string} address
 */
function drainText(service, address) {
  /** @type {() => Promise<Api['Drain']>} */
  const load = () => call('drains', { method: 'POST', json: { endpoints: [{ service, address }] } });
  const { data, error } = query(`drain ${markPath(service, address)}`, load, { polls: true });
  const others = data?.endpoints[0]?.sharedWith ?? [];
  if (error) return `Do not stop it yet: ${error.message}.`;
  if (data?.state === 'unknown') return `Do not stop it yet, because node ${listed(data.missing.map((node) => String(node.id)))} has not reported.`;
  if (data?.state !== 'drained') return 'It is still draining.';
  return others.length ? `It is drained, but service ${listed(others)} lists it too.` : 'It is drained, and you can stop it.';
}

/**
 * @param {Api['EndpointViews']} views
 * @param {Api['Mark']} mark
 */
function markBanner({ service }, { target, actor, until }) {
  if (target === 'deploy') return banner('neutral', `${actor} is deploying this service.`);
  const text = `${actor} has taken ${target === 'all' ? 'all endpoints' : target} out of use until ${clock(until, true)}.`;
  return banner('neutral', draining.has(markPath(service, target)) ? `${text} ${drainText(service, target)}` : text);
}

/**
 * Lists the marks, the waiting requests, and the former endpoints that still have something open.
 * @param {Api['EndpointViews']} views
 */
export function drainBanners(views) {
  const nodes = views.nodes ?? [];
  const waiting = nodes.reduce((total, view) => total + view.waiting, 0);
  const open = new Set(nodes.flatMap((view) => Object.keys(view.open ?? {})));
  const former = [...open].filter((address) => views.endpoints.every((endpoint) => endpoint.address !== address));
  return h(
    'div',
    { role: 'status' },
    failure?.service === views.service && banner('bad', failure.text),
    views.marks.map((mark) => markBanner(views, mark)),
    waiting > 0 && banner('warning', `Waiting for an endpoint: ${counted(waiting, 'request')}.`),
    former.map((address) => banner('neutral', `The former endpoint ${address} still has ${openAt(views, address)} open.`)),
  );
}

/**
 * @param {Api['EndpointViews']} views
 * @param {string} address
 */
export function drainButton({ service, marks, endpoints }, address) {
  if (!mayWrite(kindNamed('Service'))) return null;
  const mark = marks.find(({ target }) => target === 'all') ?? marks.find(({ target }) => target === address);
  if (mark) return button(mark.target === 'all' ? 'Resume all' : 'Resume', { onclick: () => setMark(service, mark.target, false) });
  const isLast = endpoints.every((other) => other.address === address || other.marked || !other.healthy || !other.weight);
  const question = `${address} is the last usable endpoint. Requests will wait for 30 seconds, and then fail. Drain it for ten minutes?`;
  return button('Drain', { onclick: () => (!isLast || confirm(question)) && setMark(service, address, true) });
}

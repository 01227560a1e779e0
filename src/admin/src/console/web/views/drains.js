// Shows what is open at a service's endpoints, and drains and resumes them.

import { asApiError, call, pathOf } from '../core/api.js';
import { kindNamed, mayWrite } from '../core/calls.js';
import { h } from '../core/dom.js';
import { clock, counted, listed, sentence } from '../core/format.js';
import { query, redraw, reload } from '../core/store.js';
import { button } from '../parts/basics.js';
import { banner } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */

/** @type {{ service: string, text: string } | null} */
let failure = null;

/**
 * @param {string} service
 * @param {string} target
 * @param {boolean} isMarked
 */
async function setMark(service, target, isMarked) {
  const path = pathOf(['services', service, 'marks', target]);
  failure = null;
  try {
    await (isMarked ? call(`${path}?drain=true`, { method: 'PUT', json: {} }) : call(path, { method: 'DELETE' }));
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
 * Describes the state of the endpoints that a mark covers.
 * @param {Api['EndpointViews']} views
 * @param {string} target
 */
function drainText({ service, marks }, target) {
  const path = pathOf(['services', service, 'drains']);
  /** @type {() => Promise<Api['ServiceDrains']>} */
  const load = () => call(path);
  const { data, error, isCurrent } = query(path, load, { polls: true, version: marks.map((mark) => mark.target).join() });
  if (error) return `Do not stop it yet: ${error.message}.`;
  if (!data || !isCurrent) return 'Checking…';
  const own = data.endpoints.filter(({ address }) => target === 'all' || address === target);
  const others = [...new Set(own.flatMap(({ sharedWith }) => sharedWith))];
  if (data.missing.length) return `Do not stop it yet, because node ${listed(data.missing.map((node) => String(node.id)))} has not reported.`;
  if (!own.length || own.some(({ state }) => state !== 'drained')) return 'It is still draining.';
  return others.length ? `It is drained, but service ${listed(others)} lists it too.` : 'It is drained, and you can stop it.';
}

/**
 * @param {Api['EndpointViews']} views
 * @param {Api['Mark']} mark
 */
function markBanner(views, { target, owner, actor, until }) {
  if (target === 'deploy') return banner('neutral', `${actor} is deploying this service.`);
  const text = `${actor} has taken ${target === 'all' ? 'all endpoints' : target} out of use until ${clock(until, true)}.`;
  // A deploy may resume its endpoint at any moment.
  return banner('neutral', owner === 'deploy' ? text : `${text} ${drainText(views, target)}`);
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

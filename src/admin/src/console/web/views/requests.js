// The failed and slow requests that the nodes keep. They are not polled, because each call is audited.

import { call, pathOf } from '../core/api.js';
import { mayWrite } from '../core/calls.js';
import { h } from '../core/dom.js';
import { clock, command, count, day, duration, listed, sentence } from '../core/format.js';
import { href, place } from '../core/place.js';
import { query, reload } from '../core/store.js';
import { badge, button, card, copyButton, facts, field, pageHeader, statusBadge, table } from '../parts/basics.js';
import { resourceLink } from '../parts/kinds.js';
import { explainHref, requestFilters } from '../parts/request-filters.js';
import { empty, loaded, partial } from '../parts/states.js';

/** @import { Api, Parameters } from '../core/api.js' */
/** @import { Result } from '../core/store.js' */

/** @typedef {Api['KeptRequest']} Request */

const DETAILED_MAX = 3;

/**
 * @param {Parameters} filter
 * @returns {Result<Api['KeptRequests']>}
 */
function kept(filter) {
  const path = pathOf(['requests'], filter);
  return query(path, () => call(path));
}

const timeOf = (/** @type {string} */ time) => `${day(time).toLowerCase()} at ${clock(time, true)}`;
const targetOf = (/** @type {Request} */ { method, protocol, host, path }) => `${method || protocol} ${host}${path}`.trim() || 'Malformed request';
const statusOf = (/** @type {Request} */ { status, countedStatus }) => {
  const counted = countedStatus || status;
  return counted >= 400 ? statusBadge(counted) : badge('warning', counted || '–');
};

/**
 * Returns the latest request of each group of equal ones, newest first, with the size of its group.
 * @param {Request[]} requests
 */
function grouped(requests) {
  /** @type {Map<string, Request & { times: number }>} */
  const groups = new Map();
  for (const request of requests.toReversed()) {
    const { route, service, endpoint, policy, countedStatus, status, code, side } = request;
    const key = JSON.stringify([targetOf(request), route, service, endpoint, policy, countedStatus, status, code, side]);
    const group = groups.get(key) ?? { ...request, times: 0 };
    group.times += 1;
    groups.set(key, group);
  }
  return [...groups.values()];
}

/** @param {Request} request */
function requestCell(request) {
  const target = h('code', { title: targetOf(request) }, targetOf(request));
  return [h('a', { href: href(['requests'], { id: request.requestId }) }, target), h('span.small', { title: request.cause }, request.cause)];
}

/** @param {(Request & { times: number })[]} requests */
const requestTable = (requests) =>
  h(
    'div.live-requests',
    table('Kept requests', requests, (request) => requests.indexOf(request), [
      { heading: 'Time', class: 'code muted wide time', cell: (request) => clock(request.time, true) },
      { heading: 'Status', class: 'status', cell: statusOf },
      { heading: 'Request and cause', class: 'request', cell: requestCell },
      { heading: 'Times', class: 'number status', cell: (request) => count(request.times) },
      { heading: 'Route', class: 'wide route', cell: (request) => request.route && resourceLink(request.kind, request.route) },
      { heading: 'Client', class: 'code muted wide client', cell: (request) => request.consumer || request.client },
      { heading: 'Node', class: 'number muted wide status', cell: (request) => request.node },
      { heading: 'Duration', class: 'number wide short', cell: (request) => duration(request.duration) },
    ]),
  );

/** @param {Request} request */
function details(request) {
  const { client, peer, consumer, route, policies, service, tries, revision } = request;
  const attempts = table('Attempts', tries, (attempt) => tries.indexOf(attempt), [
    { heading: 'Attempt at', class: 'code', cell: (attempt) => attempt.endpoint },
    { heading: 'Result', class: 'long', cell: (attempt) => attempt.result },
    { heading: 'Started after', class: 'number wide', cell: (attempt) => duration(attempt.start) },
    { heading: 'Duration', class: 'number', cell: (attempt) => duration(attempt.duration) },
  ]);
  const list = facts([
    ['ID', h('code', request.requestId)],
    ['Time', `${timeOf(request.time)} on node ${request.node}`],
    ['Duration', duration(request.duration)],
    ['Result', request.result],
    ['Responsible', request.side],
    ['Client', client === peer ? client : `${client}, through ${peer}`],
    ['Consumer', consumer && resourceLink('Consumer', consumer)],
    ['Listener', request.listener],
    ['Revision', h('a.action', { href: href(['history', revision]) }, revision)],
    ['Trial', request.trial],
    ['Route', route && [resourceLink(request.kind, route), request.rule && `, rule ${request.rule}`]],
    ['Policies', policies.length > 0 && policies.map((name, index) => [index > 0 && ', ', resourceLink('Policy', name)])],
    ['Service', service && resourceLink('Service', service)],
  ]);
  const aside = request.host && request.path && !request.trial && button('Explain', { href: explainHref(request) });
  const summary = h('div.stack.padded.request-summary', h('code', targetOf(request)), h('strong', sentence(request.cause)));
  return card({ title: 'Request', badge: statusOf(request), aside }, summary, list, tries.length > 0 && attempts);
}

/** @param {Api['KeptRequests']} found */
function coverage({ items, matches, dropped, completeSince, nodes, missing }) {
  const starts = nodes.flatMap(({ id, startedAt }) => (startedAt ? `node ${id} ${timeOf(startedAt)}` : []));
  const notes = [
    matches > items.length && `These are ${items.length} of ${count(matches)}: the latest of each cause.`,
    completeSince && `Complete since ${timeOf(completeSince)}.`,
    dropped > 0 && `Up to ${count(dropped)} earlier ones were dropped for lack of memory.`,
    starts.length > 0 && `Records begin when a node starts: ${listed(starts)}.`,
  ];
  return [partial(missing), h('p.card-note', notes.filter(Boolean).join(' '))];
}

/** @param {Api['KeptRequests']} found */
const listing = (found) => [found.items.length ? requestTable(grouped(found.items)) : found.completeSince && empty('check', 'No failed or slow request matches'), coverage(found)];

/** @param {Api['KeptRequests']} found */
const matchesOfId = (found) => (found.items.length <= DETAILED_MAX ? found.items.map(details) : card({ title: 'Requests with this ID' }, listing(found)));

/**
 * Shows the requests whose ID starts with a searched text. Returns null if there are none.
 * @param {string} text
 */
export function requestsWithId(text) {
  const found = mayWrite() && /^[!-~]{4,}$/.test(text) ? kept({ id: text }).data : undefined;
  return found?.items.length ? matchesOfId(found) : null;
}

/** @param {Parameters} filter */
export function failuresCard(filter) {
  const aside = h('a.action', { href: href(['requests'], filter) }, 'Show more');
  return mayWrite() && card({ title: 'Failed and slow requests', aside }, loaded(kept({ ...filter, limit: 10 }), listing));
}

export function requestsView() {
  const { since = '' } = place().parameters;
  const { filter, flags, form } = requestFilters({}, field('Period, such as 1h', { name: 'since', placeholder: 'any', value: since }));
  const result = kept({ ...filter, since, limit: 100 });
  const actions = [copyButton('Copy as command', () => command(['requests', ...(since ? ['--since', since] : []), ...flags])), button('Refresh', { onclick: () => reload() })];
  const header = pageHeader('Failed requests', { subtitle: 'The failed, broken and unusually slow requests of all nodes, for up to a day.', actions });
  return [header, form, filter.id && result.data?.items.length ? matchesOfId(result.data) : card({ title: 'Requests' }, loaded(result, listing))];
}

// Follows the requests of all nodes.

import { asApiError, pathOf, send } from '../core/api.js';
import { h } from '../core/dom.js';
import { clock, command, count, duration, sentence } from '../core/format.js';
import { redraw, task } from '../core/store.js';
import { badge, button, copyButton, pageHeader, statusBadge, table } from '../parts/basics.js';
import { resourceLink } from '../parts/kinds.js';
import { explainHref, requestFilters } from '../parts/request-filters.js';
import { banner, empty, failure } from '../parts/states.js';

/** @import { Api, ApiError } from '../core/api.js' */

/** @typedef {Api['AccessEntry'] & { number: number }} Request */
/** @typedef {{ id: number, path: string, requests: Request[], received: number, skipped: number, missing: Map<number, string>, isPaused: boolean, ended?: string, error?: ApiError }} Stream */

const ROWS_MAX = 100;

let streamCount = 0;
/** @type {(path: string) => Stream} */
const newStream = (path) => ({ id: ++streamCount, path, requests: [], received: 0, skipped: 0, missing: new Map(), isPaused: false });

let stream = newStream('');
addEventListener('hashchange', () => (stream = newStream('')));

/**
 * @param {Stream} target
 * @param {Api['TailLine']} line
 */
function receive(target, line) {
  if (!('notice' in line)) target.requests = [{ ...line, number: ++target.received }, ...target.requests.slice(0, ROWS_MAX - 1)];
  else if (line.notice === 'skipped') target.skipped += line.count;
  else if (line.notice === 'missing') target.missing.set(line.node, line.detail);
  else if (line.notice === 'resumed') target.missing.delete(line.node);
  else if (line.notice === 'ended') target.ended = line.detail;
}

/**
 * @param {Stream} target
 * @param {AbortSignal} signal
 */
async function read(target, signal) {
  target.missing.clear();
  try {
    const reader = (await send(target.path, { signal })).body?.pipeThrough(new TextDecoderStream()).getReader();
    let rest = '';
    for (let piece = await reader?.read(); piece?.done === false; piece = await reader?.read()) {
      const lines = (rest + piece.value).split('\n');
      rest = lines.pop() ?? '';
      for (const line of lines.filter(Boolean)) receive(target, JSON.parse(line));
      redraw();
    }
    target.ended ??= 'the connection was closed';
  } catch (error) {
    if (!signal.aborted) target.error = asApiError(error);
  }
  redraw();
}

/** @param {Request} request */
function requestCell(request) {
  const { method, host, path, errorDetail, error, policy, refusal, cache, cacheDetail, trial, grpcStatus } = request;
  const text = h('code', { title: host + path }, h('span.muted', `${method} ${host}`), path);
  const cause = policy ? `${policy}: ${refusal ?? 'refused'}` : (errorDetail ?? error ?? (grpcStatus ? `gRPC status ${grpcStatus}` : undefined) ?? (cache && `cache ${cache}${cacheDetail ? `, not stored: ${cacheDetail}` : ''}`));
  const reason = [trial && `trial ${trial}`, cause].filter(Boolean).join(', ');
  return [host ? h('a', { href: explainHref(request) }, text) : text, reason && h('span.small', { title: reason }, reason)];
}

/** @param {Request[]} requests */
const requestTable = (requests) =>
  table('Requests', requests, (request) => request.number, [
    { heading: 'Time', class: 'code muted wide time', cell: (request) => clock(request.time, true) + request.time.slice(19, 23) },
    { heading: 'Status', class: 'status', cell: ({ status, countedStatus }) => statusBadge(countedStatus ?? status) },
    { heading: 'Request', class: 'request', cell: requestCell },
    { heading: 'Route', class: 'wide route', cell: (request) => request.route && resourceLink(request.kind, request.route) },
    { heading: 'Endpoint', class: 'code muted wide address', cell: (request) => request.endpoint },
    { heading: 'Client', class: 'code muted widest client', cell: (request) => request.consumer ?? request.client },
    { heading: 'Node', class: 'number muted wide status', cell: (request) => request.node },
    { heading: 'Duration', class: 'number short', cell: (request) => duration(request.duration) },
  ]);

/**
 * Shows the filters and the latest requests.
 * @param {Record<string, string | undefined>} fixed The filters that the user cannot change.
 */
export function livePanel(fixed) {
  const { filter, flags, form } = requestFilters(fixed);
  const path = pathOf(['tail'], filter);
  if (stream.path !== path) stream = newStream(path);
  const isRunning = !stream.isPaused && !stream.ended && !stream.error;
  // A hidden page must not occupy one of the few tails.
  if (isRunning && !document.hidden) task(`tail ${stream.id}`, (signal) => read(stream, signal));
  function toggle() {
    Object.assign(stream, { isPaused: isRunning, ended: undefined, error: undefined });
    redraw();
  }
  if (stream.error?.status === 403) return h('div.card', failure(stream.error));
  const state = isRunning ? badge('good', 'live') : badge('neutral', stream.isPaused ? 'paused' : 'stopped');
  const controls = [copyButton('Copy as command', () => command(['tail', ...flags])), button(isRunning ? 'Pause' : 'Resume', { icon: isRunning ? 'pause' : 'play', onclick: toggle })];
  const totals = `${count(stream.received)} received${stream.skipped ? `, ${count(stream.skipped)} skipped` : ''}`;
  return [
    form,
    h(
      'section.card.live-requests',
      h('div.card-header', h('div.row', h('h2', 'Requests'), state, h('span.small', totals)), h('div.row', controls)),
      stream.error && banner('bad', sentence(stream.error.message)),
      stream.ended && banner('neutral', `The stream has ended, because ${stream.ended}.`),
      [...stream.missing.values()].map((detail) => banner('warning', sentence(detail))),
      stream.requests.length ? requestTable(stream.requests) : empty('pulse', isRunning ? 'Waiting for a matching request' : 'No requests'),
    ),
  ];
}

export const liveView = () => [pageHeader('Live requests', { subtitle: 'Up to 100 requests a second from each node, without headers, query or body.' }), livePanel({})];

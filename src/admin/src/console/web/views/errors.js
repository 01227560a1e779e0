// The recent 4xx and 5xx responses of a route or service: their origin, and the latest failing requests.

import { recentErrors } from '../core/calls.js';
import { h } from '../core/dom.js';
import { capitalized, clock, count, duration, sentence } from '../core/format.js';
import { href } from '../core/place.js';
import { card, statusBadge, table } from '../parts/basics.js';
import { resourceLink } from '../parts/kinds.js';
import { loaded, partial } from '../parts/states.js';

/** @import { Api, Parameters } from '../core/api.js' */

const GROUPS_SHOWN = 8;
const REQUESTS_SHOWN = 5;

/** @param {{ source: string, reason: string }} response */
const origin = ({ source, reason }) => [h('span', source === 'client' ? 'The client left' : capitalized(source)), reason && h('span.small', sentence(reason))];

/**
 * @param {Api['ErrorGroup'][]} groups
 * @param {boolean} isOfRoute
 */
const groupTable = (groups, isOfRoute) =>
  table('Status codes', groups.slice(0, GROUPS_SHOWN), (group) => `${group.route} ${group.rule} ${group.service} ${group.status} ${group.source}`, [
    { heading: 'Status', cell: (group) => statusBadge(group.status) },
    { heading: 'Count', class: 'number', cell: (group) => count(group.count) },
    { heading: 'From', class: 'long', cell: origin },
    isOfRoute
      ? { heading: 'Service', class: 'wide', cell: (group) => group.service && resourceLink('Service', group.service) }
      : { heading: 'Route', class: 'wide', cell: (group) => group.route },
  ]);

/** @param {Api['FailedRequest'][]} requests */
const requestTable = (requests) =>
  table('Latest failing requests', requests.slice(0, REQUESTS_SHOWN), (request) => requests.indexOf(request), [
    { heading: 'Time', class: 'code muted wide', cell: (request) => clock(request.at, true) },
    { heading: 'Status', cell: (request) => statusBadge(request.status) },
    { heading: 'Request and endpoint', class: 'code long', cell: ({ request, endpoint }) => [request, endpoint && h('span.small', endpoint)] },
    { heading: 'Duration', class: 'number wide', cell: (request) => duration(request.duration) },
  ]);

/** @param {Parameters} filter */
export function errorCards(filter) {
  const errors = recentErrors(filter);
  if (errors.data?.groups.length === 0 && !errors.data.missing.length) return null;
  const requests = errors.data?.requests ?? [];
  const codes = card({ title: 'Status codes', aside: '4xx and 5xx in the last 40 to 80 seconds' }, loaded(errors, ({ groups, missing }) => [partial(missing), groupTable(groups, 'route' in filter)]));
  return requests.length ? h('div.columns.halves', codes, card({ title: 'Latest failing requests', aside: h('a.action', { href: href(['requests'], filter) }, 'Show earlier ones') }, requestTable(requests))) : codes;
}

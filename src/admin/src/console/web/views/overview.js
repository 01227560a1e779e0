// The first page: problems, traffic, nodes and recent changes.

import { kinds, mayWrite, revisions, status, traffic } from '../core/calls.js';
import { h } from '../core/dom.js';
import { command, counted, duration, listed, moment, percent, rate } from '../core/format.js';
import { href, place, setParameters } from '../core/place.js';
import { badge, button, card, copyButton, errorShare, originOf, pageHeader, parameterSelect, range, rangeSwitch, table } from '../parts/basics.js';
import { sparkline, trafficChart } from '../parts/chart.js';
import { mark } from '../parts/icons.js';
import { isRoute, resourceLink } from '../parts/kinds.js';
import { byCause, problemList } from '../parts/problems.js';
import { revisionItem } from '../parts/revisions.js';
import { banner, empty, failure, loaded } from '../parts/states.js';
import { nodeMark, nodeRole, quorumBadge } from './nodes.js';
import { runningTrials } from './trials.js';

/** @import { Api } from '../core/api.js' */

const PROBLEMS_SHOWN = 6;
const NODES_SHOWN = 6;

export function overviewView() {
  const { data, error } = status();
  if (!data && error) return [pageHeader('Overview'), h('div.card', failure(error))];
  const requests = traffic({ range: range(), node: place().parameters.node, top: 5 });
  const changes = revisions({ limit: 100 });
  const hasRoutes = Object.entries(data?.counts ?? {}).some(([kind, count]) => count > 0 && isRoute(kind));
  const isEmpty = data && kinds().data && !hasRoutes && !data.counts.Discovery;
  const nodes = (data?.nodes ?? []).map(({ id }) => /** @type {[string, string]} */ ([String(id), `Node ${id}`]));
  const chartOptions = { revisions: changes.data?.items ?? [], problems: data?.problems ?? [], hasDurations: false };
  return [
    pageHeader('Overview', { actions: [parameterSelect('Node', 'node', [['', 'All nodes'], ...nodes]), rangeSwitch()] }),
    data && attention(data),
    data?.warnings.map((text) => banner('warning', text)),
    runningTrials(),
    isEmpty && firstRoute(),
    h(
      'div.columns.overview',
      card({ title: 'Traffic', aside: 'Dashed lines are revisions' }, loaded(requests, (all) => trafficChart(all, chartOptions))),
      card({ title: 'Nodes', aside: data && quorumBadge(data) }, loaded(status(), nodeList)),
      card({ title: 'Busiest routes', aside: h('a.action', { href: href(['routes']) }, 'All routes') }, loaded(requests, busiest)),
      card({ title: 'Recent changes', aside: h('a.action', { href: href(['history']) }, 'History') }, loaded(changes, ({ items }) => recentChanges(items))),
    ),
  ];
}

/** @param {Api['Status']} data */
function attention(data) {
  const { missing } = data;
  const problems = byCause(data.findings);
  const omitted = data.problemCount - data.problems.filter(({ severity }) => severity !== 'notice').length;
  const doubt = status().error ? 'This node does not respond' : missing.length > 0 && `No response from ${listed(missing.map(({ id }) => `node ${id}`))}`;
  if (!problems.length && doubt) return h('p.card.all-clear', mark('warning'), h('strong', doubt));
  if (!problems.length) return h('p.card.all-clear', mark('good'), h('strong', 'Nothing needs attention'));
  const shown = place().parameters.problems ? problems : problems.slice(0, PROBLEMS_SHOWN);
  const more = shown.length < problems.length && h('button.action', { type: 'button', onclick: () => setParameters({ problems: 'all' }) }, 'Show more');
  return card({ title: 'Needs attention', badge: badge('neutral', problems.length + omitted), aside: more }, problemList(shown));
}

function firstRoute() {
  const text = command(['route', 'set', 'app', '--path', '/', '--to', '127.0.0.1:9001']);
  const form = button('Add a route', { icon: 'plus', class: 'primary', href: href(['new', 'routes']) });
  return card(
    { title: 'Add your first route' },
    h(
      'div.stack.padded',
      h('p.muted', 'A service lists the addresses of your application, and a route sends matching requests to it. This command creates both:'),
      h('pre.command', text),
      h('div.row.wrap', copyButton('Copy command', () => text), mayWrite() && [h('span.muted', 'or, in a form:'), form]),
    ),
  );
}

/** @param {Api['Status']} status */
function nodeList(status) {
  const unreachableFirst = status.nodes.length > NODES_SHOWN ? status.nodes.toSorted((one, other) => Number(one.reachable) - Number(other.reachable)) : status.nodes;
  const items = unreachableFirst.slice(0, NODES_SHOWN).map((node) =>
    h(
      'li.node',
      { key: node.id },
      nodeMark(node, status),
      h('div.grow', h('div.row', h('a.name', { href: href(['nodes']) }, `Node ${node.id}`), nodeRole(node, status)), h('code.small', node.adminAddress)),
      h('div.number', h('div', node.traffic ? [rate(node.traffic.rate), h('span.muted', ' /s')] : '–'), h('span.small', `revision ${node.published ?? '–'}`)),
    ),
  );
  const reachable = status.nodes.filter((node) => node.reachable);
  const digests = [...new Set(reachable.map((node) => node.digest))];
  const agreement = digests.length === 1 ? `Same digest ${reachable.length === status.nodes.length ? 'everywhere' : `on ${counted(reachable.length, 'node')}`}` : 'The digests differ';
  return [h('ul.rows', items), h('p.card-footer.small', agreement, digests.length === 1 && h('code', digests[0]?.replace(/^(.{4})(.{4}).*/, '$1 $2')))];
}

/** @param {number | null | undefined} part */
const origin = (part) => originOf(part) && h('div.small', originOf(part));

/** @param {Api['Traffic']} traffic */
function busiest(traffic) {
  if (!traffic.routes.length) return empty('pulse', 'No route has had a request in the last 30 seconds');
  return table('Busiest routes', traffic.routes, (route) => `${route.kind}/${route.name}`, [
    { heading: 'Route', cell: (route) => resourceLink(route.kind, route.name) },
    { heading: 'Match', class: 'code muted wide clipped', cell: (route) => (route.rules > 1 ? `${route.rules} rules` : route.match) },
    { heading: 'Trend', class: 'widest', cell: (route) => sparkline(traffic, route.rates, 'requests') },
    { heading: 'Requests/s', class: 'number', cell: (route) => rate(route.recent.rate) },
    { heading: '4xx', class: 'number', cell: ({ recent }) => [h('span.muted', `${percent(recent.clientErrorShare)}%`), origin(recent.clientErrorsOfGateway)] },
    { heading: '5xx', class: 'number', cell: ({ recent }) => [errorShare(recent.errorShare), origin(recent.errorsOfGateway)] },
    { heading: 'p99', class: 'number', cell: (route) => duration(route.recent.p99) },
  ]);
}

/** @param {Api['RevisionWithChangedNames'][]} items */
function recentChanges(items) {
  if (!items.length) return empty('history', 'No changes yet');
  return h('ul.rows', items.slice(0, 4).map((item) => revisionItem(item, { href: href(['history', item.revision]), time: moment(item.at) })));
}

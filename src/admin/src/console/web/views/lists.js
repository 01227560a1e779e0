// The list of each kind, and search results. The node declares the columns.

import { call, pathOf } from '../core/api.js';
import { LOCAL, kindNamed, latestRevision, mayWrite, traffic } from '../core/calls.js';
import { h, withText } from '../core/dom.js';
import { ago, capitalized, count, duration, rate } from '../core/format.js';
import { href, place, setParameters } from '../core/place.js';
import { query } from '../core/store.js';
import { badge, button, card, errorShare, pageHeader, sorted, table } from '../parts/basics.js';
import { icon, mark } from '../parts/icons.js';
import { hasTraffic, isRoute, isStreamRoute, looks, resourceLink, titleOf } from '../parts/kinds.js';
import { fileListeners, portColumns } from '../parts/ports.js';
import { problemsOf, toneOf } from '../parts/problems.js';
import { empty, failure, loading } from '../parts/states.js';
import { certificateList } from './certificates.js';
import { explainUrl } from './explain.js';
import { requestsWithId } from './requests.js';

/** @import { Api, Parameters } from '../core/api.js' */
/** @import { Kind } from '../core/calls.js' */
/** @import { Child } from '../core/dom.js' */
/** @import { Column } from '../parts/basics.js' */

/** @typedef {Api['SearchHit']} Hit */

const PAGE_SIZE = 100;
/** The number of resources that are loaded for sorting. */
const SORTED_MAX = 2000;

/**
 * Shows the hits of a search as they arrive. The node ends a page after 200 ms, so filling one may take several calls.
 * @param {Parameters} filter
 * @param {(hits: Hit[], shown: number) => Child} show
 * @param {Child} nothing
 */
function results(filter, show, nothing) {
  const { rows, sort } = place().parameters;
  const shown = Number(rows) || PAGE_SIZE;
  const wanted = sort ? Math.max(shown, SORTED_MAX) : shown;
  // The health of services changes without a new revision.
  const polls = filter.kind === 'Service';
  /** @type {Hit[]} */
  const hits = [];
  /** @type {string | undefined} */
  let next;
  for (let page = 0; page === 0 || (next && hits.length < wanted); page++) {
    const path = pathOf(['search'], { ...filter, limit: sort ? SORTED_MAX / 2 : PAGE_SIZE, continue: next, ...LOCAL });
    /** @type {() => Promise<Api['SearchHitList'] & { path: string }>} */
    const load = async () => ({ ...(await call(path)), path });
    const { data, error, isCurrent } = query(`search ${filter.kind} ${filter.uses} ${page}`, load, { polls, version: `${path} ${latestRevision()}` });
    // The hits of an earlier revision can stay until they are replaced, but not those of another text.
    if (data?.path !== path) return [hits.length > 0 && show(hits, shown), error && isCurrent ? failure(error) : loading()];
    hits.push(...data.items);
    next = data.continue;
  }
  const note = sort && next && h('span.small', `Only the first ${count(hits.length)} by name are sorted.`);
  const more = (next || hits.length > shown) && h('div.card-footer', button('Show more', { onclick: () => setParameters({ rows: shown + PAGE_SIZE }) }), note);
  return hits.length ? [show(hits, shown), more] : nothing;
}

/** @param {Hit} hit */
function nameCell({ kind, name }) {
  const [problem] = problemsOf(kind, name);
  return h('span.row', resourceLink(kind, name), problem && mark(toneOf(problem), problem.text));
}

/** @param {Hit} hit */
function healthCell({ health }) {
  if (!health?.endpoints) return h('span.row', mark('neutral'), 'no endpoints');
  const tone = health.healthy === health.endpoints ? 'good' : health.healthy ? 'warning' : 'bad';
  return h('span.row', mark(tone), `${health.healthy} of ${health.endpoints}`);
}

/** @param {Hit} hit */
function policiesCell({ protection }) {
  if (!protection) return h('span.muted', '–');
  const names = protection.policies.join(', ');
  const label = { all: badge('accent', icon('lock'), 'Restricted'), some: badge('warning', icon('lock'), 'Partly') }[protection.guarded] ?? badge('neutral', 'Open');
  return [label, ' ', h('span.muted.wide', { title: names }, names)];
}

/**
 * @param {string} kind
 * @returns {Column<Hit>[]}
 */
function trafficColumns(kind) {
  if (!hasTraffic(kind)) return [];
  const { data } = traffic({ top: 1000 });
  const entries = kind !== 'Service' ? data?.routes.filter((route) => route.kind === kind) : data?.services;
  const figures = new Map(entries?.map((entry) => [entry.name, entry.recent]));
  /** @type {(heading: string, style: string, field: 'rate' | 'errorShare' | 'p99', show: (value: number) => Child) => Column<Hit>} */
  const column = (heading, style, field, show) => {
    const order = (/** @type {Hit} */ hit) => figures.get(hit.name)?.[field] ?? -1;
    return { heading, class: style, order, cell: (hit) => (order(hit) < 0 ? h('span.muted', '–') : show(order(hit))) };
  };
  if (isStreamRoute(kind)) return [column('Connections/s', 'number', 'rate', rate), column('Failed', 'number', 'errorShare', errorShare)];
  return [column('Requests/s', 'number', 'rate', rate), column('5xx', 'number', 'errorShare', errorShare), column('p99', 'number wide', 'p99', duration)];
}

/**
 * @param {Kind} kind
 * @returns {Column<Hit>[]}
 */
function columns(kind) {
  const declared = kind.columns.map((heading, index) => ({
    heading: capitalized(heading.toLowerCase()),
    class: `code muted clipped ${index > 0 || hasTraffic(kind.name) ? 'wide' : ''}`,
    cell: (/** @type {Hit} */ hit) => h('span', { title: hit.cells[index] }, hit.cells[index]?.replaceAll(',', ', ')),
    order: (/** @type {Hit} */ hit) => hit.cells[index] ?? '',
  }));
  /** @type {Column<Hit>} */
  const health = { heading: 'Healthy', cell: healthCell, order: ({ health }) => Number(health?.healthy) / Number(health?.endpoints) || 0 };
  /** @type {Column<Hit>} */
  const policies = { heading: 'Policies', class: 'clipped', cell: policiesCell, order: ({ protection }) => `${protection?.guarded} ${protection?.policies}` };
  return [
    { heading: 'Name', cell: nameCell, order: (hit) => hit.name },
    ...(kind.name === 'Service' ? [health] : []),
    ...(isRoute(kind.name) ? [policies, ...declared.filter(({ heading }) => heading !== 'Rules')] : declared),
    ...trafficColumns(kind.name),
    ...(kind.name === 'Listener' ? portColumns() : []),
    { heading: 'Changed', class: 'number wide', order: (hit) => hit.revision, cell: (hit) => h('a.muted', { href: href(['history', hit.revision]) }, ago(hit.updatedAt)) },
  ];
}

/** @param {string} label */
function filterField(label) {
  const oninput = withText((q) => setParameters({ q, rows: null }));
  return h('input.filter', { type: 'search', 'aria-label': label, placeholder: label, value: place().parameters.q ?? '', spellcheck: 'false', oninput });
}

/** @param {Kind} kind */
export function listView(kind) {
  const { q } = place().parameters;
  const { one, many, icon: symbol } = looks(kind.name);
  const add = (/** @type {string} */ style) => mayWrite(kind) && button(`New ${one}`, { icon: 'plus', class: style, href: href(['new', kind.plural]) });
  const nothing = q ? empty('search', `No ${one} contains this text`) : empty(symbol, `No ${many} yet`, null, add(''));
  /** @type {(hits: Hit[], shown: number) => Child} */
  const show = (hits, shown) => table(titleOf(kind.name), sorted(hits, columns(kind)).slice(0, shown), (hit) => hit.name, columns(kind));
  return [
    pageHeader(titleOf(kind.name), { subtitle: kind.description, actions: [filterField(`Filter ${many}`), add('primary')] }),
    h('div.card', { key: kind.name }, kind.name === 'Certificate' ? certificateList(q, nothing) : results({ kind: kind.name, q }, show, nothing)),
    kind.name === 'Listener' && fileListeners(),
  ];
}

/** @param {Hit[]} hits */
const mixedTable = (hits) =>
  table('Resources', hits, (hit) => `${hit.kind}/${hit.name}`, [
    { heading: 'Name', cell: nameCell },
    { heading: 'Kind', class: 'muted', cell: (hit) => h('span.row', icon(looks(hit.kind).icon), hit.kind) },
    { heading: 'Summary', class: 'code muted clipped wide', cell: (hit) => hit.cells.filter((cell, index) => cell !== '-' && kindNamed(hit.kind)?.columns[index] !== 'RULES').join(' · ') },
    { heading: 'Found in', class: 'code muted clipped wide', cell: (hit) => hit.field ?? 'name' },
  ]);

export function searchView() {
  const { q = '' } = place().parameters;
  const explain = /[./]/.test(q) && button('Explain it as a URL', { onclick: () => explainUrl(q.startsWith('/') ? `localhost${q}` : q) });
  return [
    pageHeader('Search', { actions: [filterField('Text to find'), explain] }),
    requestsWithId(q),
    h('div.card', results({ q }, mixedTable, empty('search', 'No resource contains this text'))),
  ];
}

/**
 * Lists the resources that refer to one.
 * @param {string} kind
 * @param {string} name
 */
export const usersCard = (kind, name) => card({ title: kind === 'Consumer' ? 'Named by' : 'Used by' }, results({ uses: `${kind}/${name}` }, mixedTable, h('p.card-note', 'No resource refers to it by name.')));

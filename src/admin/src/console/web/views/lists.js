// The list of each kind, and search results. The node declares the columns.

import { call, pathOf } from '../core/api.js';
import { LOCAL, kindNamed, latestRevision, mayWrite, traffic } from '../core/calls.js';
import { h, withText } from '../core/dom.js';
import { ago, capitalized, duration, rate } from '../core/format.js';
import { href, place, setParameters } from '../core/place.js';
import { query } from '../core/store.js';
import { button, card, errorShare, pageHeader, table } from '../parts/basics.js';
import { icon, mark } from '../parts/icons.js';
import { hasTraffic, isRoute, looks, resourceLink, titleOf } from '../parts/kinds.js';
import { portColumns } from '../parts/ports.js';
import { problemsOf } from '../parts/problems.js';
import { empty, failure, loading } from '../parts/states.js';
import { explainUrl } from './explain.js';
import { certificateStates } from './summaries.js';

/** @import { Api, Parameters } from '../core/api.js' */
/** @import { Kind } from '../core/calls.js' */
/** @import { Child } from '../core/dom.js' */
/** @import { Column } from '../parts/basics.js' */

/** @typedef {Api['SearchHit']} Hit */

const PAGE_SIZE = 100;

/**
 * Shows the hits of a search as they arrive. The node ends a page after 200 ms, so filling one may take several calls.
 * @param {Parameters} filter
 * @param {(hits: Hit[]) => Child} show
 * @param {Child} nothing
 */
function results(filter, show, nothing) {
  const wanted = Number(place().parameters.rows) || PAGE_SIZE;
  // The health of services changes without a new revision.
  const polls = filter.kind === 'Service';
  /** @type {Hit[]} */
  const hits = [];
  /** @type {string | undefined} */
  let next;
  for (let page = 0; page === 0 || (next && hits.length < wanted); page++) {
    const path = pathOf(['search'], { ...filter, limit: PAGE_SIZE, continue: next, ...LOCAL });
    /** @type {() => Promise<Api['SearchHitList'] & { path: string }>} */
    const load = async () => ({ ...(await call(path)), path });
    const { data, error, isCurrent } = query(`search ${filter.kind} ${filter.uses} ${page}`, load, { polls, version: `${path} ${latestRevision()}` });
    // The hits of an earlier revision can stay until they are replaced, but not those of another text.
    if (data?.path !== path) return [hits.length > 0 && show(hits), error && isCurrent ? failure(error) : loading()];
    hits.push(...data.items);
    next = data.continue;
  }
  const more = next && h('div.card-footer', button('Show more', { onclick: () => setParameters({ rows: hits.length + PAGE_SIZE }) }));
  return hits.length ? [show(hits), more] : nothing;
}

/** @param {Hit} hit */
function nameCell({ kind, name }) {
  const [problem] = problemsOf(kind, name);
  return h('span.row', resourceLink(kind, name), problem && mark(problem.severity === 'critical' ? 'bad' : 'warning', problem.text));
}

/** @param {Hit} hit */
function healthCell({ health }) {
  if (!health?.endpoints) return h('span.row', mark('neutral'), 'no endpoints');
  const tone = health.healthy === health.endpoints ? 'good' : health.healthy ? 'warning' : 'bad';
  return h('span.row', mark(tone), `${health.healthy} of ${health.endpoints}`);
}

/**
 * @param {string} kind
 * @returns {Column<Hit>[]}
 */
function trafficColumns(kind) {
  if (!hasTraffic(kind)) return [];
  const { data } = traffic({ top: 1000 });
  const entries = isRoute(kind) ? data?.routes.filter((route) => route.kind === kind) : data?.services;
  const figures = new Map(entries?.map((entry) => [entry.name, entry.recent]));
  /** @type {(show: (figures: Api['Figures']) => Child) => (hit: Hit) => Child} */
  const cell = (show) => (hit) => {
    const recent = figures.get(hit.name);
    return recent ? show(recent) : h('span.muted', '–');
  };
  return [
    { heading: 'Requests/s', class: 'number', cell: cell((recent) => rate(recent.rate)) },
    { heading: '5xx', class: 'number', cell: cell((recent) => errorShare(recent.errorShare)) },
    { heading: 'p99', class: 'number wide', cell: cell((recent) => duration(recent.p99)) },
  ];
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
  }));
  return [
    { heading: 'Name', cell: nameCell },
    ...(kind.name === 'Service' ? [{ heading: 'Healthy', cell: healthCell }] : []),
    ...declared,
    ...trafficColumns(kind.name),
    ...(kind.name === 'Listener' ? portColumns() : []),
    { heading: 'Changed', class: 'number wide', cell: (hit) => h('a.muted', { href: href(['history', hit.revision]) }, ago(hit.updatedAt)) },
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
  const show = (/** @type {Hit[]} */ hits) => table(titleOf(kind.name), hits, (hit) => hit.name, columns(kind));
  return [
    pageHeader(titleOf(kind.name), { subtitle: kind.description, actions: [filterField(`Filter ${many}`), add('primary')] }),
    h('div.card', { key: kind.name }, results({ kind: kind.name, q }, show, nothing)),
    kind.name === 'Certificate' && certificateStates(),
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
    h('div.card', results({ q }, mixedTable, empty('search', 'No resource contains this text'))),
  ];
}

/**
 * Lists the resources that refer to one.
 * @param {string} kind
 * @param {string} name
 */
export const usersCard = (kind, name) => card({ title: 'Used by' }, results({ uses: `${kind}/${name}` }, mixedTable, h('p.card-note', 'No resource refers to it by name.')));

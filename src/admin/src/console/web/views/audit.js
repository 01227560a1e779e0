// The latest audit lines of all nodes.

import { pathOf } from '../core/api.js';
import { poll } from '../core/calls.js';
import { h } from '../core/dom.js';
import { clock, count, day } from '../core/format.js';
import { href, place, setParameters } from '../core/place.js';
import { badge, button, pageHeader, parameterSelect, table } from '../parts/basics.js';
import { banner, empty, loaded, partial } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */

const PAGE_SIZE = 100;
const LINES_MAX = 1000;

/** @param {Api['AuditLine']} line */
function detailCell({ resources, created = [], deleted = [], moreResources, message, refusal, dryRun, unchanged, endpoint, count: times }) {
  const effect = (/** @type {string} */ name) => (deleted.includes(name) ? ' (deleted)' : created.includes(name) ? ' (created)' : '');
  const names = [...(endpoint ? [endpoint] : []), ...resources.map((name) => name + effect(name)), ...(moreResources ? [`${count(moreResources)} more`] : [])];
  return [h('div', dryRun && 'Dry run: ', unchanged && 'No change. ', refusal ?? message, Number(times) > 1 && ` (${times} times)`), h('span.small', names.join(', '))];
}

/** @param {Api['AuditLine']} line */
function accountCell({ account, address, credential, call }) {
  const origin = [address, credential].filter((part) => part && part !== 'none').join(' · ');
  return [h('span.name', account ?? 'unknown'), h('span.small', origin), h('div.code.narrow', call)];
}

/** @param {Api['AuditLine'][]} lines */
const lineTable = (lines) =>
  table('Audit lines', lines, (line) => `${line.node} ${line.time} ${line.call}`, [
    { heading: 'Time', class: 'muted', cell: ({ time }) => (day(time) === 'Today' ? clock(time, true) : `${day(time)}, ${clock(time)}`) },
    { heading: 'Status', cell: ({ status }) => badge(!status ? 'neutral' : status < 400 ? 'good' : status === 401 || status === 403 ? 'bad' : 'warning', status ?? 'unknown') },
    { heading: 'Account', class: 'folded', cell: accountCell },
    { heading: 'Call', class: 'code clipped wide', cell: (line) => h('span', { title: line.call }, line.call) },
    { heading: 'Details', class: 'long wide', cell: detailCell },
    { heading: 'Node', class: 'number muted wide', cell: (line) => line.node },
    { heading: 'Revision', class: 'number wide', cell: ({ revision, status }) => (revision && status && status < 400 ? h('a.action', { href: href(['history', revision]) }, revision) : '–') },
  ]);

/** @param {Api['AuditGap']} gap */
function gapBanner({ node, from, until, reason }) {
  const moment = (/** @type {string} */ time) => `${day(time)}, ${clock(time)}`;
  const period = from ? `from ${moment(from)} to ${moment(until)}` : `before ${moment(until)}`;
  return banner('warning', `The lines of node ${node} ${period} are missing, because ${reason}.`);
}

export function auditView() {
  const { show, rows } = place().parameters;
  const limit = show || rows ? LINES_MAX : PAGE_SIZE;
  /** @param {Api['AuditLines']} lines */
  function content({ items, missing, gaps }) {
    const kept = items.filter((line) => !show || Boolean(line.refusal) === (show === 'refused'));
    const more = items.length === limit && limit < LINES_MAX && h('div.card-footer', button('Show more', { onclick: () => setParameters({ rows: 'all' }) }));
    return [partial(missing), gaps.map(gapBanner), kept.length ? lineTable(kept) : empty('list', 'No lines yet', 'Writes, refused calls, backups and tails appear here.'), more];
  }
  const filter = parameterSelect('Calls', 'show', [['', 'All calls'], ['allowed', 'Allowed calls'], ['refused', 'Refused calls']]);
  return [
    pageHeader('Audit', { subtitle: 'Each node keeps its last 1,000 lines until it restarts. Its audit log has all of them.', actions: filter }),
    h('div.card', loaded(poll(pathOf(['audit'], { limit })), content)),
  ];
}

// Running and past trials, with the responses of both groups.

import { call, pathOf } from '../core/api.js';
import { LOCAL, mayWrite, poll, status } from '../core/calls.js';
import { h } from '../core/dom.js';
import { count, counted, listed, moment, percent, period, sentence } from '../core/format.js';
import { href, place } from '../core/place.js';
import { badge, button, card, pageHeader, table } from '../parts/basics.js';
import { comparisonChart } from '../parts/chart.js';
import { isWriting, notify, perform } from '../parts/notices.js';
import { banner, empty, loaded } from '../parts/states.js';

/** @import { Api, Parameters } from '../core/api.js' */
/** @import { Result } from '../core/store.js' */

/** @typedef {Api['Trial']} Trial */

const RECENT_SHOWN = 5;

/** @type {(filter?: Parameters) => Result<Api['Trials']>} */
const trials = (filter) => poll(pathOf(['trials'], { ...filter, ...LOCAL }));

/** @param {Trial} trial */
function stateBadge({ state, cause }) {
  if (state === 'running') return badge('accent', 'Running');
  if (state === 'promoted') return cause === 'passed' ? badge('good', 'Promoted') : badge('warning', 'Promoted without a verdict');
  return badge(cause === 'worse' ? 'bad' : 'neutral', cause === 'quiet' ? 'Too few requests' : 'Aborted');
}

/** @param {Trial} trial */
const changesOf = ({ changes, changesOmitted }) => listed([...changes.map(({ kind, name }) => `${kind} ${name}`), ...Array(changesOmitted).fill('')]);

/** @param {Trial} trial */
function progress({ step, share, nodes, elapsed, seconds, groups }) {
  if (status().data?.leader === null) return banner('warning', 'The cluster has no quorum, so the nodes serve the current revision.');
  if (!groups || !step) return h('p.muted.padded', 'Waiting for the figures of the leader…');
  const where = step === 1 ? `node ${nodes[0]}` : 'all nodes';
  return h('p.muted.padded', `Step ${step} of 3: each group gets ${share}% of the affected requests on ${where}. The verdict comes within ${period(Math.max(seconds - elapsed, 1))}.`);
}

/** @param {Trial} trial */
function verdict({ revision, cause, reason, suggestion, warnings }) {
  if (revision) {
    const link = h('a.action', { href: href(['history', revision]) }, `revision ${revision}`);
    return h('div.stack.padded', banner(cause === 'passed' ? 'good' : 'warning', 'Promoted as ', link, '.'), warnings.map((text) => banner('warning', sentence(text))));
  }
  const advice = suggestion && [' If this is intended, use the command line with ', h('code', `--trial --expect ${suggestion}`), '.'];
  return h('div.stack.padded', banner(cause === 'worse' ? 'bad' : 'warning', sentence(reason ?? ''), ' Nothing was changed.', advice));
}

/** @param {Api['TrialGroups']} groups */
function groupTable({ trial, control }) {
  const rows = [{ name: 'With the change', color: 'tried', ...trial }, { name: 'Control', color: 'control', ...control }];
  /** @type {[string, keyof Api['TrialGroup']][]} */
  const classes = [['5xx', 'serverErrors'], ['4xx', 'clientErrors'], ['Redirects', 'redirects'], ['Slow', 'slow'], ['Expected', 'expected']];
  /** @type {(part: number, all: number) => import('../core/dom.js').Child} */
  const withShare = (part, all) => [count(part), part > 0 && h('span.muted', ` (${percent(part / all)}%)`)];
  return table('Groups', rows, (row) => row.name, [
    { heading: 'Group', cell: (row) => h('span.row', h('span.swatch', { class: row.color }), row.name) },
    { heading: 'Requests', class: 'number', cell: (row) => count(row.requests) },
    ...classes.map(([heading, name]) => ({ heading, class: 'number', cell: (/** @type {Api['TrialGroup']} */ row) => withShare(row[name], row.requests) })),
  ]);
}

/**
 * @param {Trial} trial
 * @param {'promote' | 'abort'} action
 */
const end = ({ id }, action) => () =>
  perform(async () => {
    /** @type {Trial} */
    const { revision } = await call(pathOf(['trials', id, action]), { method: 'POST' });
    notify('good', revision ? `Trial ${id} is now revision ${revision}.` : `Trial ${id} is aborted. Nothing was changed.`);
  });

/** @param {Trial} trial */
function trialCard(trial) {
  const isRunning = trial.state === 'running';
  const actions = isRunning && mayWrite() && h('div.row', button('Abort', { disabled: isWriting(), onclick: end(trial, 'abort') }), button('Promote', { disabled: isWriting(), onclick: end(trial, 'promote') }));
  const author = [trial.message, `${trial.actor}, ${moment(trial.startedAt)}`].filter(Boolean).join(' · ');
  return card(
    { title: `Trial ${trial.id}: ${changesOf(trial)}`, badge: stateBadge(trial), aside: author },
    isRunning ? progress(trial) : verdict(trial),
    trial.groups && groupTable(trial.groups),
    trial.points.length > 0 && comparisonChart(trial),
    actions && h('div.card-footer', h('span.small', 'The cluster ends the trial by itself, even if you close this page.'), actions),
  );
}

/** @param {Trial[]} items */
const trialTable = (items) =>
  table('Trials', items, (trial) => trial.id, [
    { heading: 'Trial', cell: ({ id }) => h('a.name', { href: href(['trials', id]) }, id) },
    { heading: 'Result', cell: stateBadge },
    { heading: 'Changes', class: 'long', cell: (trial) => [h('div', changesOf(trial)), trial.reason && h('span.small', sentence(trial.reason))] },
    { heading: 'Author', class: 'muted wide', cell: (trial) => trial.actor },
    { heading: 'Started', class: 'muted wide', cell: (trial) => moment(trial.startedAt) },
    { heading: 'Revision', class: 'number', cell: ({ revision }) => (revision ? h('a.action', { href: href(['history', revision]) }, revision) : '–') },
  ]);

export const runningTrials = () => trials({ state: 'running' }).data?.items.map(trialCard);

export function recentTrials() {
  const items = trials().data?.items ?? [];
  const all = h('a.action', { href: href(['trials']) }, `All ${counted(items.length, 'trial')}`);
  return items.length > 0 && card({ title: 'Trials', aside: items.length > RECENT_SHOWN && all }, trialTable(items.slice(0, RECENT_SHOWN)));
}

export function trialsView() {
  const [, id] = place().parts;
  if (id) return [pageHeader('Trial', { actions: button('All trials', { href: href(['trials']) }) }), loaded(poll(pathOf(['trials', id], LOCAL)), trialCard)];
  const none = empty('history', 'No trials yet', 'Choose Try instead of Apply to serve a change to a share of the requests first.');
  return [pageHeader('Trials', { subtitle: 'The running trials and the last 100 others.' }), h('div.card', loaded(trials(), ({ items }) => (items.length ? trialTable(items) : none)))];
}

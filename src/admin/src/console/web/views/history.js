// The list of revisions, and the changes of one revision or between two.

import { call, pathOf } from '../core/api.js';
import { LOCAL, kinds, latestRevision, revisions, traffic } from '../core/calls.js';
import { h, withFields } from '../core/dom.js';
import { clock, count, day, percent } from '../core/format.js';
import { href, place, setParameters } from '../core/place.js';
import { query } from '../core/store.js';
import { FAILING_SHARE, button, field, pageHeader, parameterSelect } from '../parts/basics.js';
import { sparkline } from '../parts/chart.js';
import { difference } from '../parts/difference.js';
import { hasTraffic, isRoute, requestFilter, titleOf } from '../parts/kinds.js';
import { revisionItem, revisionTitle } from '../parts/revisions.js';
import { empty, loaded } from '../parts/states.js';
import { goBack } from './go-back.js';
import { recentTrials } from './trials.js';

/** @import { Api, Parameters } from '../core/api.js' */
/** @import { Revision } from '../core/calls.js' */
/** @import { Result } from '../core/store.js' */

const PAGE_SIZE = 30;

export function historyView() {
  const { parts, parameters } = place();
  const actors = new Set(revisions({ limit: 100 }).data?.items.map((item) => item.actor));
  const kindOptions = (kinds().data?.items ?? []).map(({ name }) => /** @type {[string, string]} */ ([name, titleOf(name)]));
  const latest = latestRevision();
  const actions = [
    parameterSelect('Kind', 'kind', [['', 'Any resource'], ...kindOptions]),
    parameterSelect('Author', 'actor', [['', 'Anyone'], ...[...actors].sort().map((actor) => /** @type {[string, string]} */ ([actor, actor]))]),
    latest > 0 && button('Compare two revisions', { href: href(['history', `${latest - 1}..${latest}`], parameters) }),
  ];
  return [pageHeader('History', { actions }), historyPanels({ kind: parameters.kind, actor: parameters.actor }, ['history'], parts[1]), recentTrials()];
}

/**
 * Shows the revisions that match `filter` next to the chosen one, which by default is the newest.
 * @param {Parameters} filter
 * @param {string[]} base The parts of the URL before the revision.
 * @param {string | undefined} chosen
 */
export function historyPanels(filter, base, chosen) {
  const page = revisions({ ...filter, limit: PAGE_SIZE, continue: place().parameters.before });
  const newest = page.data?.items[0]?.revision;
  if (!chosen && newest) {
    // Otherwise a new revision would replace the one that the user is about to undo.
    history.replaceState(null, '', href([...base, newest], place().parameters));
  }
  const shown = chosen ?? newest?.toString();
  if (!shown) return h('div.card', loaded(page, () => empty('history', 'No revision matches', 'Every change of a resource appears here, with its author and difference.')));
  const list = h('div.card.revision-list', loaded(page, (data) => revisionList(data, base, Number(shown))));
  return h('div.columns.history', list, h('div.stack.wide-gap', shown.includes('..') ? comparison(shown, base) : detail(Number(shown))));
}

/**
 * @param {{ items: Revision[], continue?: string }} page
 * @param {string[]} base
 * @param {number} chosen
 */
function revisionList(page, base, chosen) {
  const { parameters } = place();
  const item = (/** @type {Revision} */ entry) =>
    revisionItem(entry, { href: href([...base, entry.revision], parameters), time: clock(entry.at), isCurrent: entry.revision === chosen });
  const days = [...Map.groupBy(page.items, (entry) => day(entry.at))].map(([name, entries]) => [h('h2.day', { key: name }, name), h('ul.rows', { key: name }, entries.map(item))]);
  const move = (/** @type {string} */ label, /** @type {string | null} */ before) => h('button.action', { type: 'button', onclick: () => setParameters({ before }) }, label);
  const footer = h('div.card-footer', h('span.small', `The latest revision is ${count(latestRevision())}`), h('span.row', parameters.before && move('Newest', null), page.continue && move('Older', page.continue)));
  return [h('div.days', days.length ? days : empty('history', 'No revision matches')), footer];
}

/**
 * Reads the changes of a revision or a range, which never change once they exist.
 * @param {string | number} range
 * @returns {Result<any>}
 */
function changesOf(range) {
  const path = pathOf(['revisions', range], LOCAL);
  return query(path, () => call(path), { version: String(Number(range) > latestRevision()) });
}

/** @param {number} number */
function detail(number) {
  /** @type {Result<Api['RevisionWithChanges']>} */
  const result = changesOf(number);
  /** @param {Api['RevisionWithChanges']} revision */
  function show(revision) {
    const { actor, at, changes } = revision;
    const title = h('div.grow', h('h2', revisionTitle(revision)), h('p.muted', `Revision ${number} · ${actor} · ${day(at).replace(/^[TY]/, (it) => it.toLowerCase())} at ${clock(at, true)}`));
    const tooLarge = empty('file', 'This revision was too large for one transaction', 'The history keeps only its counts. Neither an undo nor a rollback can cross it.');
    return [h('div.revision-header', title, effect(revision)), changes ? difference(changes, [`Before, at ${number - 1}`, `After, at ${number}`]) : tooLarge];
  }
  return [h('section.card', loaded(result, show)), result.data?.changes && goBack(number, result.data.changes)];
}

/**
 * Compares the 5xx responses of a changed route or service before and after a recent revision.
 * @param {Api['RevisionWithChanges']} revision
 */
function effect({ at, changes }) {
  const changed = changes?.find(({ kind }) => isRoute(kind)) ?? changes?.find(({ kind }) => hasTraffic(kind));
  const minutes = (Date.now() - Date.parse(at)) / 60_000;
  if (!changed || minutes > 1380) return null;
  const { data } = traffic({ ...requestFilter(changed.kind, changed.name), range: minutes < 4 ? '5m' : minutes < 55 ? '1h' : '24h' });
  if (!data) return null;
  const end = (/** @type {Api['TrafficSlot']} */ slot) => Date.parse(slot.at) + 1000 * data.step;
  const before = errorShareOf(data.slots.filter((slot) => end(slot) <= Date.parse(at)).slice(-6));
  const after = errorShareOf(data.slots.filter((slot) => Date.parse(slot.at) >= Date.parse(at)).slice(0, 6));
  if (after === null) return null;
  const figures = [before !== null && `${percent(before)}% before, `, h('strong', { class: after > FAILING_SHARE && 'bad' }, `${percent(after)}% after`)];
  return h('div.row.effect', h('p.small.number', `5xx of ${changed.name}`, h('br'), figures), sparkline(data, data.slots.map((slot) => slot.errorShare), 'errors'));
}

/** @param {Api['TrafficSlot'][]} slots */
function errorShareOf(slots) {
  const all = slots.flatMap((slot) => slot.statuses).reduce((sum, value) => sum + value, 0);
  return all ? slots.reduce((sum, slot) => sum + (slot.statuses[3] ?? 0), 0) / all : null;
}

/**
 * @param {string} range
 * @param {string[]} base
 */
function comparison(range, base) {
  const [from, to] = range.split('..');
  const onsubmit = withFields((fields) => (location.hash = href([...base, `${fields.from}..${fields.to}`], place().parameters)));
  const number = { type: 'number', min: 0, required: true };
  const form = h('form.revision-header.ends', { onsubmit }, h('h2.grow', 'Compare'), field('From', { ...number, name: 'from', value: from }), field('To', { ...number, name: 'to', value: to }), button('Compare', { type: 'submit' }));
  const show = (/** @type {Api['Difference']} */ { changes }) => (changes.length ? difference(changes, [`At ${from}`, `At ${to}`]) : empty('check', 'There is no difference'));
  return h('section.card', form, loaded(changesOf(range), show));
}

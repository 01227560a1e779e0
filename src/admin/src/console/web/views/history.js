// The list of revisions, and the changes of one revision or between two.

import { call, pathOf } from '../core/api.js';
import { LOCAL, kinds, latestRevision, revisions } from '../core/calls.js';
import { h, withFields } from '../core/dom.js';
import { clock, count, day } from '../core/format.js';
import { href, place, setParameters } from '../core/place.js';
import { query } from '../core/store.js';
import { button, field, pageHeader, parameterSelect } from '../parts/basics.js';
import { difference } from '../parts/difference.js';
import { mark } from '../parts/icons.js';
import { titleOf } from '../parts/kinds.js';
import { revisionItem, revisionTitle } from '../parts/revisions.js';
import { empty, loaded } from '../parts/states.js';
import { readVerdict, verdictText, verdictTone } from '../parts/verdict.js';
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
    return [h('div.revision-header', title), verdict(number), changes ? difference(changes, [`Before, at ${number - 1}`, `After, at ${number}`]) : tooLarge];
  }
  return [h('section.card', loaded(result, show)), result.data?.changes && goBack(number, result.data.changes)];
}

/** @param {number} revision */
function verdict(revision) {
  const { data } = query(`verdict ${revision}`, () => readVerdict(revision), { polls: true });
  const isPlain = data && ['quiet', 'unjudged'].includes(data.result);
  return h('p.row.padded.small', data && [!isPlain && mark(verdictTone(data)), h('span.grow', verdictText(data))]);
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

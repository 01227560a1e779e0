// Describes revisions in lists.

import { status } from '../core/calls.js';
import { h } from '../core/dom.js';
import { capitalized, count, counted } from '../core/format.js';
import { looks } from './kinds.js';

/** @import { Revision } from '../core/calls.js' */

/**
 * Summarises the changes, as in `1 route, 2 services created`.
 * @param {Revision} revision
 */
function summary({ changes, counts }) {
  if (!changes) return `${count(counts.created + counts.updated + counts.deleted)} resources`;
  const kinds = [...Map.groupBy(changes, (change) => change.kind)].map(([kind, group]) => counted(group.length, looks(kind).one, looks(kind).many));
  const effects = new Set(changes.map((change) => change.change));
  return kinds.join(', ') + (effects.size === 1 && !effects.has('updated') ? ` ${[...effects]}` : '');
}

/**
 * Returns the message, or else a description of the changes.
 * @param {Revision} revision
 */
export function revisionTitle(revision) {
  const [only, second] = revision.changes ?? [];
  return revision.message ?? (only && !second ? `${only.kind} ${only.name} ${only.change}` : capitalized(summary(revision)));
}

/**
 * @param {Revision} revision
 * @param {{ href: string, time: string, isCurrent?: boolean }} options
 */
export function revisionItem(revision, { href, time, isCurrent }) {
  const isSuspect = status().data?.problems.some((problem) => problem.revision === revision.revision);
  const link = h(
    'a.revision-item',
    { href, 'aria-current': isCurrent && 'true' },
    h('span.revision', { class: isSuspect && 'suspect' }, revision.revision),
    h('span.grow', h('span.title', revisionTitle(revision)), h('span.small', `${revision.actor} · ${revision.message ? summary(revision) : 'no message'}`)),
    h('span.small', time),
  );
  return h('li', { key: revision.revision }, link);
}

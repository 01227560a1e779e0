// The looks of data that is loading, empty, forbidden, failed or incomplete.

import { status } from '../core/calls.js';
import { h } from '../core/dom.js';
import { counted, listed, sentence } from '../core/format.js';
import { href } from '../core/place.js';
import { reload } from '../core/store.js';
import { button, pageHeader } from './basics.js';
import { icon, mark } from './icons.js';

/** @import { Api, ApiError } from '../core/api.js' */
/** @import { Child } from '../core/dom.js' */
/** @import { Result } from '../core/store.js' */
/** @import { Icon, Tone } from './icons.js' */

/**
 * @param {Icon} symbol
 * @param {string} title
 * @param {Child} [text]
 * @param {Child} [actions]
 */
export const empty = (symbol, title, text, actions) =>
  h('div.empty', h('span.tile', icon(symbol)), h('strong', title), text && h('p.muted', text), actions && h('div.row.wrap', actions));

export const loading = () => h('div.skeleton', { role: 'img', 'aria-label': 'Loading' }, h('span'), h('span'), h('span'));

/** @param {ApiError} error */
export function failure(error) {
  const text = sentence(error.message);
  if (error.status === 403) return empty('lock', 'Your account may not see this', text);
  if (error.status === 404 || error.status === 410) return empty('search', 'Not found', text);
  if (error.status >= 400 && error.status < 500) return empty('warning', 'The node refused the request', text);
  return empty('bad', 'This could not be loaded', text, button('Try again', { onclick: () => reload() }));
}

/**
 * Shows the data of a query, or the reason why there is none.
 * @template T
 * @param {Result<T>} result
 * @param {(data: T) => Child} show
 */
export const loaded = ({ data, error }, show) => (data ? show(data) : error ? failure(error) : loading());

export const notFound = () => [pageHeader('Not found'), h('div.card', empty('search', 'There is no such page', null, button('Overview', { href: href([]) })))];

/**
 * @param {Tone} tone
 * @param {...Child} content
 */
export const banner = (tone, ...content) => h('div.banner', { class: tone }, mark(tone), h('div.grow', content));

/**
 * Names the nodes whose data is missing.
 * @param {Api['MissingNode'][] | undefined} missing
 */
export const partial = (missing) => Boolean(missing?.length) && banner('warning', `Without ${listed((missing ?? []).map((node) => `node ${node.id} (${node.reason})`))}.`);

/**
 * Summarises a dry run in one line.
 * @param {Result<Api['WriteResult']>} dryRun
 */
export function verdict({ data, error, isCurrent }) {
  const line = (/** @type {Tone} */ tone, /** @type {Child[]} */ ...content) => h('div.verdict', { role: 'status' }, mark(tone), h('span', content));
  if (!isCurrent) return line('neutral', 'Checking…');
  if (error || !data) return line('bad', h('strong', 'Dry run failed'));
  if (!data.changed) return line('neutral', 'Nothing would change.');
  const groups = Map.groupBy(data.changes ?? [], (change) => change.change);
  const changes = [...groups].map(([effect, group]) => `${group.length} ${effect}`);
  const omitted = data.changesOmitted ? [`${data.changesOmitted} more`] : [];
  const count = data.warnings.length + (data.lostGuards?.length ?? 0) + (data.impact?.risks.length ?? 0);
  const warnings = count ? counted(count, 'warning') : 'no warnings';
  return line(count ? 'warning' : 'good', h('strong', 'Dry run passed: '), [...changes, ...omitted, warnings].join(', '));
}

/**
 * Lists the errors or warnings of a dry run.
 * @param {Result<Api['WriteResult']>} dryRun
 */
export function findings({ data, error }) {
  if (error?.status === 503 && status().data?.leader === null) return banner('bad', 'The cluster has no quorum, so changes are not possible now.');
  if (error?.errors.length) return error.errors.map(({ path, message }) => banner('bad', path && [h('code', path), ' '], message));
  return error ? banner('bad', sentence(error.message)) : data && [...data.warnings, ...(data.lostGuards ?? []), ...(data.notes ?? []), ...(data.advice ?? []).map(({ kind, name, text }) => `${kind} ${name}: ${text}`), ...(data.impact?.risks ?? [])].map((warning) => banner('warning', warning));
}

/**
 * Returns the parameter that accepts the lost guards, if a dry run has shown any to the user.
 * @param {Api['WriteResult'] | undefined} dryRun
 */
export const consent = (dryRun) => (dryRun?.lostGuards?.length ? { allowGuardLoss: true } : {});

/**
 * Returns true if a dry run shows that the write would succeed and change something.
 * @param {Result<Api['WriteResult']>} dryRun
 */
export const hasPassed = ({ data, error, isCurrent }) => isCurrent && !error && Boolean(data?.changed);

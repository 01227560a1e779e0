// Headers, cards, tables and controls.

import { h, withText } from '../core/dom.js';
import { percent } from '../core/format.js';
import { place, setParameters } from '../core/place.js';
import { icon } from './icons.js';
import { notify } from './notices.js';

/** @import { Attributes, Child } from '../core/dom.js' */
/** @import { Icon } from './icons.js' */

/** The share of 5xx responses above which the node reports a route as failing. */
export const FAILING_SHARE = 0.02;

/**
 * @param {Child} title
 * @param {{ badge?: Child, subtitle?: Child, actions?: Child }} parts
 */
export const pageHeader = (title, { badge, subtitle, actions } = {}) =>
  h('div.page-header', h('div', h('div.row', h('h1', title), badge), subtitle && h('p.muted', subtitle)), actions && h('div.row.wrap', actions));

/**
 * @param {{ title: string, badge?: Child, aside?: Child }} header
 * @param {...Child} content
 */
export const card = ({ title, badge, aside }, ...content) =>
  h('section.card', { key: title }, h('div.card-header', h('div.row', h('h2', title), badge), aside && h('div.aside', aside)), content);

/**
 * @param {string} tone `good`, `warning`, `bad`, `accent` or `neutral`.
 * @param {...Child} content
 */
export const badge = (tone, ...content) => h('span.badge', { class: tone }, content);

/** @param {number} share */
export const errorShare = (share) => (share > FAILING_SHARE ? badge('bad', `${percent(share)}%`) : h('span.muted', `${percent(share)}%`));

/**
 * Names the origin of errors.
 * @param {number | null | undefined} part The gateway's part of them.
 */
export const originOf = (part) => (typeof part !== 'number' ? '' : part >= 0.9 ? 'gateway' : part <= 0.1 ? 'backend' : 'both');

/** @param {number} status */
export const statusBadge = (status) => badge(status >= 500 ? 'bad' : status >= 400 ? 'warning' : 'good', status);

/**
 * Wraps content that may be wider than the page, so that it can also be scrolled by keyboard.
 * @param {string} label
 * @param {...Child} content
 */
export const scroller = (label, ...content) => h('div.scroller', { role: 'group', 'aria-label': label, tabindex: 0 }, content);

/**
 * A column of a table. `class` may be `number`, `code`, `muted`, `long`, or `wide` to hide it on small screens.
 * With `order`, its heading sorts the rows, which the view must pass through `sorted`.
 * @template T
 * @typedef {{ heading: string, cell: (row: T) => Child, class?: string, order?: (row: T) => string | number }} Column
 */

const collator = new Intl.Collator('en', { numeric: true });

/**
 * Sorts rows by the column that the URL names. A `-` before the name reverses the order.
 * @template T
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 */
export function sorted(rows, columns) {
  const { sort = '' } = place().parameters;
  const order = columns.find((column) => column.heading === sort.replace(/^-/, ''))?.order;
  /** @type {(one: string | number, other: string | number) => number} */
  const compare = (one, other) => (typeof one === 'number' ? one - Number(other) : collator.compare(one, String(other)));
  return order ? rows.toSorted((one, other) => (sort.startsWith('-') ? -1 : 1) * compare(order(one), order(other))) : rows;
}

/**
 * @template T
 * @param {Column<T>} column
 */
function headingCell({ heading, class: style, order }) {
  const { sort } = place().parameters;
  const direction = sort === heading ? 'ascending' : sort === `-${heading}` && 'descending';
  // The largest numbers are the interesting ones.
  const descends = direction ? direction === 'ascending' : style?.includes('number');
  const onclick = () => setParameters({ sort: descends ? `-${heading}` : heading });
  return h('th', { scope: 'col', class: style, 'aria-sort': order && direction }, order ? h('button.sort', { type: 'button', onclick }, heading) : heading);
}

/**
 * @template T
 * @param {string} label
 * @param {T[]} rows
 * @param {(row: T) => string | number} key
 * @param {Column<T>[]} columns
 */
export function table(label, rows, key, columns) {
  const headings = columns.map(headingCell);
  const cells = (/** @type {T} */ row) => columns.map((column) => h('td', { class: column.class }, column.cell(row)));
  return scroller(label, h('table', h('thead', h('tr', headings)), h('tbody', rows.map((row) => h('tr', { key: key(row) }, cells(row))))));
}

/** @param {[string, Child][]} pairs */
export const facts = (pairs) => h('dl.facts', pairs.map(([name, value]) => (value || value === 0) && h('div', { key: name }, h('dt', name), h('dd', value))));

/**
 * Describes a button, or a link that looks like one if it has `href`.
 * @param {string} label
 * @param {Attributes & { icon?: Icon }} attributes
 */
export function button(label, { icon: name, ...attributes }) {
  const content = [name && icon(name), label];
  return attributes.href ? h('a.button', attributes, content) : h('button.button', { type: 'button', ...attributes }, content);
}

/**
 * @param {string} label
 * @param {() => string} text
 */
export function copyButton(label, text) {
  async function onclick() {
    try {
      await navigator.clipboard.writeText(text());
      notify('good', 'Copied.');
    } catch {
      notify('neutral', ['Browsers copy only over HTTPS or on localhost. Select this text:', h('pre.selectable', text())]);
    }
  }
  return button(label, { icon: 'copy', onclick });
}

/**
 * Describes a choice for a parameter of the URL.
 * @param {string} label
 * @param {string} parameter
 * @param {[string, string][]} options The values and their labels.
 */
export function parameterSelect(label, parameter, options) {
  const value = place().parameters[parameter] ?? '';
  const all = options.some(([known]) => known === value) ? options : [...options, [value, value]];
  const onchange = withText((text) => setParameters({ [parameter]: text }));
  return h('select', { key: parameter, 'aria-label': label, value, onchange }, all.map(([value, text]) => h('option', { value }, text)));
}

/** Returns the period of the charts. */
export const range = () => place().parameters.range ?? '5m';

export function rangeSwitch() {
  const choices = Object.entries({ '5m': '5 min', '1h': '1 hour', '24h': '24 hours' }).map(([value, label]) =>
    h('button', { type: 'button', 'aria-pressed': String(range() === value), onclick: () => setParameters({ range: value }) }, label),
  );
  return h('div.switch', { role: 'group', 'aria-label': 'Period' }, choices);
}

/**
 * @param {string} label
 * @param {Attributes} attributes
 */
export const field = (label, attributes) => h('label.field', { key: label }, h('span', label), h('input', { autocomplete: 'off', spellcheck: 'false', ...attributes }));

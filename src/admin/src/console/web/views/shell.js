// The frame around every view: navigation, search, the live revision and the client's identity.

import { hasToken, setToken } from '../core/api.js';
import { kinds, status } from '../core/calls.js';
import { h, withFields } from '../core/dom.js';
import { clock, count, listed } from '../core/format.js';
import { href, place } from '../core/place.js';
import { redraw, staleness } from '../core/store.js';
import { icon } from '../parts/icons.js';
import { looks, rankOf, titleOf } from '../parts/kinds.js';
import { noticeArea } from '../parts/notices.js';
import { banner } from '../parts/states.js';
import { explainUrl } from './explain.js';

/** @import { Api } from '../core/api.js' */
/** @import { Child } from '../core/dom.js' */
/** @import { Icon } from '../parts/icons.js' */

const THEME_KEY = 'raftgate theme';
const NODE_BARS_MAX = 12;

let isMenuOpen = false;

export function closeMenu() {
  isMenuOpen = false;
}

function toggleMenu() {
  isMenuOpen = !isMenuOpen;
  redraw();
}

function toggleTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches;
  dataset.theme = isDark ? 'light' : 'dark';
  localStorage.setItem(THEME_KEY, dataset.theme);
}

function signOut() {
  setToken(null);
  // Loading the page again also drops drafts and a new token.
  location.reload();
}

document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY) ?? '';

addEventListener('keydown', (event) => {
  if (event.key !== '/' || /** @type {Element} */ (event.target).matches('input, textarea, select')) return;
  event.preventDefault();
  document.getElementById('search')?.focus();
});

export const brand = () => [h('img', { src: 'console/logo.svg', alt: '', width: 24, height: 24 }), 'raftgate'];

/**
 * @param {string} section
 * @param {Icon} symbol
 * @param {string} label
 * @param {number} [total]
 */
function item(section, symbol, label, total) {
  const [first = '', second] = place().parts;
  const isCurrent = section === (first === 'new' ? second : first);
  const attributes = { key: section, href: href([section]), 'aria-current': isCurrent && 'page' };
  return h('a', attributes, icon(symbol), h('span.grow', label), Boolean(total) && h('span.small', count(total ?? 0)));
}

/** @param {Api['Identity']} client */
function sidebar(client) {
  const { data } = status();
  const declared = (kinds().data?.items ?? []).toSorted((one, other) => rankOf(one.name) - rankOf(other.name));
  const navigation = h(
    'nav',
    { 'aria-label': 'Views' },
    item('', 'overview', 'Overview'),
    item('live', 'pulse', 'Live requests'),
    item('requests', 'warning', 'Failed requests'),
    item('callers', 'person', 'Callers'),
    item('history', 'history', 'History'),
    item('advice', 'list', 'Advice'),
    h('p.small', 'Configuration'),
    declared.map(({ name, plural }) => item(plural, looks(name).icon, titleOf(name), data?.counts[name])),
    h('p.small', 'Cluster'),
    item('nodes', 'nodes', 'Nodes', data?.nodes.length),
    item('access', 'key', 'Access'),
    item('audit', 'list', 'Audit'),
  );
  const identity = h(
    'div.identity',
    h('span.avatar', { 'aria-hidden': 'true' }, client.name.charAt(0).toUpperCase()),
    h('span.grow', h('strong', client.name), h('span.small', `Role: ${client.role}`)),
    h('button.plain', { type: 'button', 'aria-label': 'Switch between light and dark', title: 'Light or dark', onclick: toggleTheme }, icon('theme')),
    hasToken() && h('button.plain', { type: 'button', 'aria-label': 'Sign out', title: 'Sign out', onclick: signOut }, icon('leave')),
  );
  return h('aside.sidebar', { class: isMenuOpen && 'open' }, h('a.brand', { href: href([]) }, brand()), navigation, identity);
}

function searchField() {
  const onsubmit = withFields(({ text = '' }) => {
    document.getElementById('search')?.closest('form')?.reset();
    // A text that starts with a slash can only be a part of a path.
    if (/^[^/\s]+\/|^[^/\s]+:\/\//.test(text)) explainUrl(text);
    else location.hash = href(['search'], { q: text });
  });
  const label = 'Search names, hosts, a URL or a request ID';
  const input = h('input', { id: 'search', name: 'text', 'aria-label': label, placeholder: label, autocomplete: 'off', spellcheck: 'false' });
  return h('form.search', { role: 'search', onsubmit }, icon('search'), input, h('kbd', '/'));
}

/** @param {Api['Status']} status */
function liveRevision({ nodes, revision, clusterName, nodeId }) {
  const tones = nodes.map((node) => (!node.reachable || node.diverged ? 'bad' : Number(node.published) >= revision ? 'good' : 'warning'));
  const live = tones.filter((tone) => tone === 'good').length;
  const bars = h('span.bars', tones.slice(0, NODE_BARS_MAX).map((tone) => h('span', { class: tone })));
  return [
    h('a.live', { href: href(['nodes']) }, bars, h('span', 'Revision ', h('strong', revision), h('span.muted', ` live on ${live} of ${nodes.length} nodes`))),
    h('span.cluster', h('strong', clusterName), h('span.muted', ` via node ${nodeId}`)),
  ];
}

/** @param {Api['Status']} status */
function otherNodes({ nodes, nodeId }) {
  const others = nodes.filter((node) => node.id !== nodeId && node.reachable).slice(0, 3);
  return others.length > 0 && ` This is node ${nodeId}; other nodes are at ${listed(others.map((node) => node.adminAddress))}.`;
}

/**
 * @param {Api['Identity']} client
 * @param {Child} view
 */
export function shell(client, view) {
  const { data } = status();
  const stale = staleness();
  const menu = h('button.plain.menu', { type: 'button', 'aria-label': 'Menu', 'aria-expanded': String(isMenuOpen), onclick: toggleMenu }, icon('menu'));
  const skip = h('button.button.skip', { type: 'button', onclick: () => document.querySelector('main')?.focus() }, 'Skip to the content');
  const staleBanner = stale && banner('warning', h('strong', `This data is from ${clock(stale.since, true)}`), `, because ${stale.reason}. Still trying.`, data && otherNodes(data));
  return h(
    'div.shell',
    { class: stale && 'stale' },
    h('header.topbar', skip, menu, searchField(), data && liveRevision(data)),
    sidebar(client),
    h('main', { tabindex: -1 }, h('div.stale-banner', { role: 'alert' }, staleBanner), view, noticeArea()),
  );
}

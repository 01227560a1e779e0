// Draws the path of a route's requests, from its listeners to the endpoints.

import { pathOf } from '../core/api.js';
import { poll, recentErrors, traffic } from '../core/calls.js';
import { h } from '../core/dom.js';
import { capitalized, count, counted, duration, percent, rate, sentence } from '../core/format.js';
import { FAILING_SHARE, card, range, scroller } from '../parts/basics.js';
import { endpointsOf, faultsFirst, isFailing } from '../parts/endpoints.js';
import { icon, mark } from '../parts/icons.js';
import { resourceLink } from '../parts/kinds.js';
import { banner, loaded } from '../parts/states.js';

/** @import { Api } from '../core/api.js' */
/** @import { Kind } from '../core/calls.js' */
/** @import { Child } from '../core/dom.js' */
/** @import { Result } from '../core/store.js' */
/** @import { Endpoint } from '../parts/endpoints.js' */

/** A box of the drawing. `y` is its middle in pixels. @typedef {{ column: Column, lines: Child[], tone?: string, y: number }} Box */
/** @typedef {{ from: Box, to: Box, label?: string }} Link */
/** A heading with its edges in percent of the width. @typedef {{ heading: string, left: number, right: number }} Column */
/** Stacks of boxes that share their middle. @typedef {Box[][]} Group */

const LISTENERS = { heading: 'Listener', left: 0, right: 9.5 };
const MATCHES = { heading: 'Match', left: 12, right: 31.5 };
const POLICIES = { heading: 'Policies, in order', left: 34, right: 52 };
const SERVICES = { heading: 'Service', left: 57.5, right: 75.5 };
const ENDPOINTS = { heading: 'Endpoints', left: 78, right: 100 };

const LINE_PX = 22;
const PADDING_PX = 10;
const BOX_GAP_PX = 6;
const GROUP_GAP_PX = 22;
const RULES_MAX = 20;
const ITEMS_MAX = 6;
/** The pieces of a path or text that fit one line of the narrowest box, cut after a slash or a space. */
const CODE_LINE = /.{1,21}$|.{1,20}[/ ]|.{1,21}/g;
const TEXT_LINE = /.{1,26}$|.{1,25} |.{1,26}/g;
const LINES_MAX = 4;

/** @type {Record<string, string>} */
const MATCH_TYPES = { PathPrefix: 'prefix', Exact: 'exact', PathTemplate: 'template', RegularExpression: 'pattern' };

/**
 * @param {Kind} kind
 * @param {string} name
 * @returns {Result<Api['RoutePath']>}
 */
export const pathOfRoute = (kind, name) => poll(pathOf([kind.plural, name, 'path']));

/**
 * Counts the recent 5xx responses of each rule of a route.
 * @param {string} route
 */
export function failuresByRule(route) {
  /** @type {Map<number, number>} */
  const counts = new Map();
  const failed = recentErrors({ route }).data?.groups.filter(({ status }) => status >= 500) ?? [];
  for (const { rule, count } of failed) counts.set(rule ?? 0, (counts.get(rule ?? 0) ?? 0) + count);
  return counts;
}

/**
 * Breaks a text into lines. The last one has the rest.
 * @param {string} text
 * @param {RegExp} line
 */
function wrapped(text, line) {
  const lines = [...(text.match(line) ?? [])];
  return lines.length > LINES_MAX ? [...lines.slice(0, LINES_MAX - 1), lines.slice(LINES_MAX - 1).join('')] : lines;
}

/** @type {(column: Column, lines: Child[], tone?: string | false) => Box} */
const box = (column, lines, tone) => ({ column, lines: lines.filter(Boolean), tone: tone || undefined, y: 0 });
const heightOf = (/** @type {Box} */ { lines }) => lines.length * LINE_PX + PADDING_PX;
const stackHeight = (/** @type {Box[]} */ stack) => stack.reduce((sum, item) => sum + heightOf(item) + BOX_GAP_PX, -BOX_GAP_PX);
const groupHeight = (/** @type {Group} */ group) => Math.max(...group.map(stackHeight));
const totalHeight = (/** @type {Group[]} */ groups) => groups.reduce((sum, group) => sum + groupHeight(group) + GROUP_GAP_PX, -GROUP_GAP_PX);
const titled = (/** @type {Child} */ title, /** @type {Child} */ aside) => [h('span.grow', title), h('span.small', aside)];
const note = (/** @type {Child[]} */ ...content) => h('span.small.grow', content);

/**
 * Sets the position of each box, so that the groups are centred in `height`.
 * @param {Group[]} groups
 * @param {number} height
 */
function arrange(groups, height) {
  let groupTop = (height - totalHeight(groups)) / 2;
  for (const group of groups) {
    for (const stack of group) {
      let top = groupTop + (groupHeight(group) - stackHeight(stack)) / 2;
      for (const item of stack) {
        item.y = top + heightOf(item) / 2;
        top += heightOf(item) + BOX_GAP_PX;
      }
    }
    groupTop += groupHeight(group) + GROUP_GAP_PX;
  }
}

/** @param {Api['PathListener']} listener */
const listenerBox = ({ name, port, tls }) => box(LISTENERS, [[tls && icon('lock'), h('strong.grow', name)], note(`${tls ? 'HTTPS' : 'HTTP'} :${port}`)]);

/**
 * @param {Api['PathRule']} rule
 * @param {number} index
 * @param {number} [failures]
 */
function matchBox({ name, matches, timeout, redirects }, index, failures) {
  const conditions = matches.slice(0, ITEMS_MAX).flatMap(({ method, path, others }) => [
    ...wrapped(path, CODE_LINE).map((line) => h('code.grow', { title: path }, line)),
    (others.length > 0 || (method && matches.length > 1)) && note([matches.length > 1 && method, others.length > 0 && `with ${others.join(', ')}`].filter(Boolean).join(' ')),
  ]);
  const more = matches.length > ITEMS_MAX && note(`and ${matches.length - ITEMS_MAX} more`);
  const title = titled(h('strong', name ?? `Rule ${index}`), [matches.length === 1 && matches[0]?.method, MATCH_TYPES[matches[0]?.type ?? '']].filter(Boolean).join(' · '));
  const failed = failures && note(h('strong.bad', `${count(failures)} recent 5xx`));
  return box(MATCHES, [title, ...conditions, more, note(redirects ? 'Redirects' : timeout ? `Timeout ${timeout}` : 'No timeout'), failed], Boolean(failures) && 'bad');
}

/** @param {Api['PathPolicy']} policy */
function policyLines({ name, from, sections, summary, state }) {
  const effect = { off: 'Switched off', missing: h('strong.bad', 'Missing: requests get 500') }[state];
  const words = capitalized(summary || sections.join(', ').replace(/[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`));
  return [[h('span.divider'), titled(resourceLink('Policy', name), from)], ...(effect ? [effect] : wrapped(words, TEXT_LINE)).map((line) => note(line))];
}

/** @param {Api['PathRule']} rule */
const policyBox = ({ policies }) =>
  policies.length ? box(POLICIES, policies.flatMap(policyLines), policies.some((policy) => policy.state === 'missing') && 'bad') : box(POLICIES, [note('None')], 'neutral');

/**
 * @param {Api['PathBackend']} backend
 * @param {Api['Figures'] | undefined} figures
 */
function serviceBox({ service, exists, policies }, figures) {
  if (!exists) return box(SERVICES, [h('strong.grow', service), note(h('strong.bad', 'Missing: requests get 500'))], 'bad');
  const isBad = Number(figures?.errorShare) > FAILING_SHARE;
  const errors = figures?.errorShare ? h('strong', { class: isBad && 'bad' }, `${percent(figures.errorShare)}% 5xx`) : 'No 5xx';
  const health = figures ? note(errors, ` · p99 ${duration(figures.p99)}`) : note('No recent requests');
  const title = titled(resourceLink('Service', service), figures && `${rate(figures.rate)} /s`);
  return box(SERVICES, [title, health, ...policies.flatMap(policyLines)], isBad && 'bad');
}

/** @param {Endpoint[] | undefined} endpoints */
function endpointBoxes(endpoints) {
  if (!endpoints) return [];
  if (!endpoints.length) return [box(ENDPOINTS, [[mark('bad'), note('No endpoints')]], 'bad excluded')];
  const shown = endpoints.length > ITEMS_MAX ? faultsFirst(endpoints) : endpoints;
  const boxes = shown.slice(0, ITEMS_MAX).map((endpoint) => {
    const { name, tone, state } = endpoint;
    const fails = isFailing(endpoint);
    const line = [fails ? mark('bad', 'failing') : mark(tone, state), titled(h('code', { title: name }, name), tone === 'good' && `${rate(endpoint.rate)} /s`)];
    const fault = fails ? note(h('strong.bad', `${percent(endpoint.failureShare)}% fail`), ` · mean ${duration(endpoint.latency)}`) : tone !== 'good' && note(capitalized(state));
    return box(ENDPOINTS, [line, fault], fails ? 'bad' : tone !== 'good' && `${tone} excluded`);
  });
  return endpoints.length > ITEMS_MAX ? [...boxes, box(ENDPOINTS, [note(`and ${endpoints.length - ITEMS_MAX} more`)], 'neutral')] : boxes;
}

/**
 * @param {Box[]} boxes
 * @param {Link[]} links
 * @param {number} height
 */
function draw(boxes, links, height) {
  const curves = links.map(({ from, to }) => {
    const middle = (from.column.right + to.column.left) / 2;
    const tone = to.tone === 'neutral' ? null : to.tone;
    return h('path', { class: tone, d: `M${from.column.right} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${to.column.left} ${to.y}` });
  });
  const labels = links.map(({ from, to, label }) => label && h('span.weight', { style: { left: `${(from.column.right + to.column.left) / 2}%`, top: `${(from.y + to.y) / 2}px` } }, label));
  const drawn = boxes.map((item) => {
    const { left, right } = item.column;
    const ports = [links.some((link) => link.to === item) && 'entered', links.some((link) => link.from === item) && 'exited'];
    const style = { left: `${left}%`, width: `${right - left}%`, top: `${item.y - heightOf(item) / 2}px`, height: `${heightOf(item)}px` };
    return h('div.box', { class: [item.tone, ...ports].filter(Boolean).join(' '), style }, item.lines.map((line) => h('div.row', line)));
  });
  const headings = [LISTENERS, MATCHES, POLICIES, SERVICES, ENDPOINTS].map(({ heading, left }) => h('span.small.heading', { style: { left: `${left}%` } }, heading));
  const lines = h('svg.links', { viewBox: `0 0 100 ${height}`, preserveAspectRatio: 'none', 'aria-hidden': 'true' }, curves);
  return scroller('Path of a request', h('div.path', { style: { height: `${height}px` } }, headings, lines, drawn, labels));
}

/**
 * @param {Api['RoutePath']} path
 * @param {Api['ServiceTraffic'][]} served
 * @param {Map<number, number>} failures
 */
function drawing(path, served, failures) {
  const listeners = path.listeners.length ? path.listeners.map(listenerBox) : [box(LISTENERS, [note('No listener')], 'bad')];
  // The limits of the drawing must not hide a failure.
  const all = [...path.rules.entries()];
  const ordered = all.length > ITEMS_MAX ? all.toSorted(([one], [other]) => Number(failures.has(other)) - Number(failures.has(one))) : all;
  const rules = ordered.slice(0, RULES_MAX).map(([index, rule]) => ({ rule, match: matchBox(rule, index, failures.get(index)), policies: policyBox(rule) }));
  const backends = new Map(rules.flatMap(({ rule }) => rule.backends.map((backend) => [backend.service, backend])));
  const endpointsFor = (/** @type {string} */ service) => {
    const { data, error } = endpointsOf(service);
    if (data?.latest.files) return [box(ENDPOINTS, [note(data.latest.files)], 'neutral')];
    return error?.status === 403 ? [box(ENDPOINTS, [[icon('lock'), note('Outside your scope')]], 'neutral')] : endpointBoxes(data?.endpoints);
  };
  const services = [...backends.values()].map((backend, index) => ({
    name: backend.service,
    service: serviceBox(backend, served.find((other) => other.name === backend.service)?.recent),
    endpoints: backend.exists && index < ITEMS_MAX ? endpointsFor(backend.service) : [],
  }));
  /** @type {Link[]} */
  const links = services.flatMap(({ service, endpoints }) => endpoints.map((to) => ({ from: service, to })));
  for (const { rule, match, policies } of rules) {
    links.push(...listeners.map((from) => ({ from, to: match })), { from: match, to: policies });
    const total = rule.backends.reduce((sum, backend) => sum + backend.weight, 0) || 1;
    for (const backend of rule.backends) {
      const to = services.find(({ name }) => name === backend.service)?.service;
      const label = rule.backends.length > 1 ? `${Number(((100 * backend.weight) / total).toFixed(1))}%` : undefined;
      if (to) links.push({ from: policies, to, label });
    }
  }
  const parts = [[[listeners]], rules.map(({ match, policies }) => [[match], [policies]]), services.map(({ service, endpoints }) => [[service], endpoints])];
  const height = Math.max(...parts.map(totalHeight));
  for (const groups of parts) arrange(groups, height);
  return [
    path.notServed && banner('bad', `This route is not served. ${sentence(path.notServed)}`),
    rules.length > 0 && draw(parts.flat(3), links, height),
    path.rules.length > RULES_MAX && h('p.card-note', `${counted(path.rules.length - RULES_MAX, 'more rule')} not shown.`),
  ];
}

/**
 * @param {Kind} kind
 * @param {string} name
 */
export function pathCard(kind, name) {
  const served = traffic({ route: name, range: range() }).data?.services ?? [];
  return card({ title: 'Path of a request', aside: 'Rates and health of all nodes' }, loaded(pathOfRoute(kind, name), (path) => drawing(path, served, failuresByRule(name))));
}

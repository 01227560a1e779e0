// The page of one resource, of any kind.

import { call, pathOf } from '../core/api.js';
import { LOCAL, documentOf, follow, latestRevision, mayWrite, revisions, traffic } from '../core/calls.js';
import { h, withFields } from '../core/dom.js';
import { ago, command, percent } from '../core/format.js';
import { href, place } from '../core/place.js';
import { query } from '../core/store.js';
import { FAILING_SHARE, badge, button, card, copyButton, field, pageHeader, range, rangeSwitch } from '../parts/basics.js';
import { trafficChart } from '../parts/chart.js';
import { icon } from '../parts/icons.js';
import { isRoute, isStreamRoute, requestFilter, titleOf } from '../parts/kinds.js';
import { DRY_RUN, impactOf } from '../parts/impact.js';
import { isWriting, perform, reportWrite } from '../parts/notices.js';
import { problemList, problemsOf } from '../parts/problems.js';
import { banner, consent, failure, findings, hasPassed, loaded, verdict } from '../parts/states.js';
import { cacheCard } from './cache.js';
import { reportOnlyCard } from './callers.js';
import { validityCard } from './certificates.js';
import { editor } from './editor.js';
import { errorCards } from './errors.js';
import { explainCard } from './explain.js';
import { historyPanels } from './history.js';
import { keysCard } from './keys.js';
import { usersCard } from './lists.js';
import { usageCard } from './usage.js';
import { livePanel } from './live.js';
import { failuresByRule, pathCard, pathOfRoute } from './path.js';
import { failuresCard } from './requests.js';
import { healthCheckForm, rateLimitForm } from './settings.js';
import { endpointsCard, registryCard } from './summaries.js';

/** @import { Api } from '../core/api.js' */
/** @import { Kind } from '../core/calls.js' */
/** @import { Child } from '../core/dom.js' */

/**
 * Returns true for a route, service or certificate that a registry or an issuer generates.
 * @param {string} name
 */
const isGenerated = (name) => name.includes(':');

/**
 * Returns the Kubernetes object from which a resource is derived.
 * @param {Kind} kind
 * @param {string} name
 */
function ownerOf(kind, name) {
  /** @type {{ kind: string, namespace?: string, name: string } | undefined} */
  const owner = isGenerated(name) ? undefined : follow(pathOf([kind.plural, name], LOCAL)).data?.spec.managedBy;
  return owner?.namespace && `${owner.kind} ${owner.namespace}/${owner.name}`;
}

/**
 * @param {Kind} kind
 * @param {string} name
 */
export function resourceView(kind, name) {
  const tab = place().parts[2] ?? '';
  const title = [h('a.muted', { href: href([kind.plural]) }, titleOf(kind.name)), h('span.muted', ' / '), name];
  const stored = isGenerated(name) ? undefined : documentOf(kind, name);
  // A deleted resource still has a history, and may have a draft.
  if (stored?.error && !stored.data && tab !== 'history' && tab !== 'edit') {
    const past = button('Show its history', { icon: 'history', href: href([kind.plural, name, 'history']) });
    return [pageHeader(title, { actions: stored.error.status === 404 && past }), h('div.card', failure(stored.error))];
  }
  const filter = requestFilter(kind.name, name);
  const share = (filter && traffic({ ...filter, range: range() }).data?.recent.errorShare) ?? 0;
  const text = stored?.data?.text;
  const owner = ownerOf(kind, name);
  const hasForms = text && !tab && !owner && mayWrite(kind);
  const actions = [
    owner && badge('', `From ${owner}`),
    filter && !tab && rangeSwitch(),
    hasForms && isRoute(kind.name) && button('Rate limit', { href: href([kind.plural, name, 'rate-limit']) }),
    hasForms && kind.name === 'Service' && button('Health check', { href: href([kind.plural, name, 'health-check']) }),
    text && tab !== 'edit' && copyButton('Copy YAML', () => text),
    text && tab !== 'edit' && !owner && mayWrite(kind) && button('Edit', { icon: 'edit', class: 'primary', href: href([kind.plural, name, 'edit']) }),
  ];
  const isRecovering = problemsOf(kind.name, name).some((problem) => problem.recovering);
  const failing = isRecovering ? badge('good', 'Recovering') : share > FAILING_SHARE && badge('bad', icon('bad'), `${percent(share)}% 5xx`);
  return [pageHeader(title, { badge: failing, subtitle: subtitle(kind, name), actions }), tabs(kind, name, tab), content(kind, name, tab)];
}

/**
 * @param {Kind} kind
 * @param {string} name
 */
function subtitle(kind, name) {
  if (isGenerated(name)) return `Generated from ${name.split(':')[0]}`;
  const last = revisions({ kind: kind.name, name, limit: 1 }).data?.items[0];
  /** @type {{ revision: number, updatedAt: string } | undefined} */
  const stored = follow(pathOf([kind.plural, name], LOCAL)).data;
  const hosts = isRoute(kind.name) && pathOfRoute(kind, name).data?.hostnames.slice(0, 3).join(', ');
  if (!stored) return '\u00a0';
  const author = last?.revision === stored.revision ? ` by ${last.actor}` : '';
  const revision = h('a.action', { href: href(['history', stored.revision]) }, `revision ${stored.revision}`);
  return [hosts ? [h('code', hosts), ' · changed '] : 'Changed ', `${ago(stored.updatedAt)}${author} in `, revision];
}

/**
 * @param {Kind} kind
 * @param {string} name
 * @param {string} tab
 */
function tabs(kind, name, tab) {
  const current = tab === 'edit' || tab === 'delete' ? 'document' : tab;
  const labels = { '': 'Summary', document: !isGenerated(name) && 'Document', live: requestFilter(kind.name, name) && 'Live requests', history: !isGenerated(name) && 'History' };
  const links = Object.entries(labels).map(
    ([part, label]) => label && h('a', { href: href([kind.plural, name, part].filter(Boolean)), 'aria-current': part === current && 'page' }, label),
  );
  return h('nav.tabs', { 'aria-label': 'Parts of the resource' }, links);
}

/**
 * @param {Kind} kind
 * @param {string} name
 * @param {string} tab
 * @returns {Child}
 */
function content(kind, name, tab) {
  switch (tab) {
    case 'document':
      return documentCard(kind, name, !ownerOf(kind, name) && mayWrite(kind) && button('Delete…', { class: 'danger', href: href([kind.plural, name, 'delete']) }));
    case 'edit':
      return editor(kind, name);
    case 'rate-limit':
      return rateLimitForm(kind, name);
    case 'health-check':
      return healthCheckForm(name);
    case 'delete':
      return deletion(kind, name);
    case 'live':
      return livePanel(requestFilter(kind.name, name) ?? {});
    case 'history':
      return historyPanels({ kind: kind.name, name }, [kind.plural, name, 'history'], place().parts[3]);
    default: {
      const problems = problemsOf(kind.name, name);
      return [problems.length > 0 && h('div.card.headless', problemList(problems)), summary(kind, name)];
    }
  }
}

/**
 * @param {Kind} kind
 * @param {string} name
 */
function summary(kind, name) {
  if (isRoute(kind.name)) {
    const columns = h('div.columns.route', trafficCard(kind, name), explainCard(exampleRequest(kind, name), name));
    return [pathCard(kind, name), errorCards({ route: name }), columns, cacheCard(kind, name)];
  }
  const users = !isGenerated(name) && usersCard(kind.name, name);
  if (kind.name === 'Service') return [endpointsCard(name), errorCards({ service: name }), trafficCard(kind, name), users];
  if (requestFilter(kind.name, name)) return [trafficCard(kind, name), documentCard(kind, name)];
  if (kind.name === 'Consumer') return [keysCard(kind, name, !ownerOf(kind, name)), failuresCard({ consumer: name }), usageCard(name), documentCard(kind, name), users];
  if (kind.name === 'Policy') return [reportOnlyCard(name), !isGenerated(name) && documentCard(kind, name), users];
  return [kind.name === 'Certificate' && validityCard(name), kind.name === 'Discovery' && registryCard(name), !isGenerated(name) && documentCard(kind, name), users];
}

/**
 * Returns a request that is likely to match the rule with the most failures, or else the first one.
 * @param {Kind} kind
 * @param {string} name
 */
function exampleRequest(kind, name) {
  const path = pathOfRoute(kind, name).data;
  const [[worst] = [0]] = [...failuresByRule(name)].sort(([, one], [, other]) => other - one);
  const first = path?.rules[worst]?.matches[0];
  if (!first) return {};
  const host = path.hostnames[0]?.replace('*', 'www') ?? 'localhost';
  const url = `${path.listeners[0]?.tls ? 'https://' : ''}${host}${first.type === 'RegularExpression' ? '/' : first.path.replace(/\{.*?\}/g, '1')}`;
  return kind.name === 'GRPCRoute' ? { url, method: 'POST', headers: 'content-type: application/grpc' } : { url, method: first.method ?? 'GET' };
}

/**
 * @param {Kind} kind
 * @param {string} name
 */
function trafficCard(kind, name) {
  const own = isGenerated(name) ? [] : (revisions({ kind: kind.name, name }).data?.items ?? []);
  const options = { revisions: own, problems: problemsOf(kind.name, name), hasDurations: !isStreamRoute(kind.name) };
  const aside = isStreamRoute(kind.name) && 'Each new connection counts as a request';
  return card({ title: 'Traffic', aside }, loaded(traffic({ ...requestFilter(kind.name, name), range: range() }), (data) => trafficChart(data, options)));
}

/**
 * @param {Kind} kind
 * @param {string} name
 * @param {Child} [aside]
 */
const documentCard = (kind, name, aside) => card({ title: 'Document', aside }, loaded(documentOf(kind, name), ({ text }) => h('pre.document', text)));

/**
 * @param {Kind} kind
 * @param {string} name
 */
function deletion(kind, name) {
  const path = [kind.plural, name];
  /** @type {() => Promise<Api['WriteResult']>} */
  const load = () => call(pathOf(path, DRY_RUN), { method: 'DELETE' });
  const dryRun = query(`delete ${path}`, load, { version: latestRevision() });
  // The deletion fails if the resource changes after this page was opened.
  /** @type {() => Promise<{ revision: number }>} */
  const read = () => call(pathOf(path, LOCAL));
  const headers = { 'if-match': `"${query(`opened ${path}`, read).data?.revision}"` };
  const onsubmit = withFields(({ message }) =>
    perform(async () => {
      reportWrite(await call(pathOf(path, { wait: 'live', ...consent(dryRun.data) }), { method: 'DELETE', message, headers }));
      location.hash = href([kind.plural]);
    }),
  );
  const actions = [
    copyButton('Copy as command', () => command(['delete', kind.name, name, '--yes'])),
    button('Cancel', { href: href([...path, 'document']) }),
    button(`Delete ${name}`, { type: 'submit', class: 'danger', disabled: !hasPassed(dryRun) || isWriting() }),
  ];
  const body = h('div.stack.padded', banner('neutral', 'You can undo the deletion in the history.'), findings(dryRun), impactOf(dryRun.data), field('Message', { name: 'message' }));
  return card({ title: 'Delete' }, h('form', { onsubmit }, body, h('div.card-footer', verdict(dryRun), h('div.row.wrap', actions))));
}

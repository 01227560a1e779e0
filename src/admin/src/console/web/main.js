// The console's entry point.
//
// A view is a function from the URL fragment and the loaded data to a description of the page.
// `core/store.js` loads the data that a view reads, and renders again whenever something changes.
// `core/dom.js` then updates the page in place. `parts` has the pieces that several views share.

import { kinds, mayWrite, whoami } from './core/calls.js';
import { patch } from './core/dom.js';
import { resumeLogin } from './core/login.js';
import { place } from './core/place.js';
import { redraw, start } from './core/store.js';
import { failure, notFound } from './parts/states.js';
import { accessView } from './views/access.js';
import { adviceView } from './views/advice.js';
import { auditView } from './views/audit.js';
import { callersView } from './views/callers.js';
import { newResourceView } from './views/editor.js';
import { explainView } from './views/explain.js';
import { historyView } from './views/history.js';
import { listView, searchView } from './views/lists.js';
import { liveView } from './views/live.js';
import { newConsumerView } from './views/new-consumer.js';
import { newRouteView } from './views/new-route.js';
import { nodesView } from './views/nodes.js';
import { overviewView } from './views/overview.js';
import { requestsView } from './views/requests.js';
import { resourceView } from './views/resource.js';
import { closeMenu, shell } from './views/shell.js';
import { signInView, splash } from './views/sign-in.js';
import { trialsView } from './views/trials.js';

/** @import { Child } from './core/dom.js' */

/** @type {Map<string, () => Child>} */
const VIEWS = new Map([
  ['', overviewView],
  ['live', liveView],
  ['requests', requestsView],
  ['callers', callersView],
  ['history', historyView],
  ['advice', adviceView],
  ['trials', trialsView],
  ['nodes', nodesView],
  ['access', accessView],
  ['audit', auditView],
  ['search', searchView],
  ['explain', explainView],
]);

/** @returns {Child} */
function currentView() {
  const [section = '', name] = place().parts;
  const view = VIEWS.get(section);
  if (view) return view();
  const { data, error } = kinds();
  if (!data) return error && failure(error);
  const kind = data.items.find((kind) => kind.plural === (section === 'new' ? name : section));
  if (!kind) return notFound();
  const form = mayWrite(kind) && !place().parameters.yaml && { Route: newRouteView, Consumer: newConsumerView }[kind.name];
  if (section === 'new') return form ? form() : newResourceView(kind);
  return name ? resourceView(kind, name) : listView(kind);
}

/** @returns {Child} */
function page() {
  const { data, error } = whoami();
  if (data) return shell(data, currentView());
  return error?.status === 401 ? signInView(error) : splash(error);
}

resumeLogin();
document.body.replaceChildren();
start(() => {
  patch(document.body, page());
  const heading = document.querySelector('h1')?.textContent ?? 'raftgate';
  document.title = heading === 'raftgate' ? heading : `${heading} · raftgate`;
});

let section = place().parts[0];
addEventListener('hashchange', () => {
  closeMenu();
  redraw();
  if (section === place().parts[0] && section === 'history') return;
  section = place().parts[0];
  scrollTo(0, 0);
});

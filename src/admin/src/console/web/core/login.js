// Signs in at the OpenID provider. The node builds the provider's URL and redeems the code.
// The page renews the token after half of its lifetime.

import { ApiError, RENEWAL_KEY, asApiError, hooks, setToken } from './api.js';
import { redraw, reset } from './store.js';

const PAGE = location.origin + location.pathname;
const ATTEMPT_KEY = `raftgate login ${location.pathname}`;
const CHECK_INTERVAL_MS = 5000;
const DEFAULT_LIFETIME_S = 300;

/** @type {{issuer: string | null, failure: string | null, isBusy: boolean}} */
export const login = { issuer: null, failure: null, isBusy: false };

/** @param {object} [json] */
async function step(json) {
  const options = json && { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(json) };
  const response = await fetch(new URL('console/login', PAGE), options);
  const body = await response.json().catch(() => ({}));
  if (!response.ok) throw new ApiError(response.status, body);
  return body;
}

/** @param {{token: string, refreshToken: string | null, seconds: number | null}} tokens */
function keep({ token, refreshToken, seconds }) {
  setToken(token);
  const due = Date.now() + ((seconds ?? DEFAULT_LIFETIME_S) * 1000) / 2;
  if (refreshToken) sessionStorage.setItem(RENEWAL_KEY, JSON.stringify({ refreshToken, due }));
}

async function renewIfDue() {
  const stored = sessionStorage.getItem(RENEWAL_KEY);
  const { refreshToken, due = Infinity } = JSON.parse(stored ?? '{}');
  if (Date.now() < due) return;
  const result = await step({ redirectUri: PAGE, refreshToken }).catch(asApiError);
  // The user may have signed out meanwhile.
  if (sessionStorage.getItem(RENEWAL_KEY) !== stored) return;
  if (!(result instanceof ApiError)) keep(result);
  else if (result.status === 403) sessionStorage.removeItem(RENEWAL_KEY);
  else sessionStorage.setItem(RENEWAL_KEY, JSON.stringify({ refreshToken, due: Date.now() + CHECK_INTERVAL_MS }));
}

/** All calls share one renewal, because a provider may accept each refresh token only once. @type {Promise<void> | null} */
let renewal = null;
hooks.beforeCall = () => (renewal ??= renewIfDue().finally(() => (renewal = null)));
// A hidden page makes no calls, but its refresh token would expire.
setInterval(hooks.beforeCall, CHECK_INTERVAL_MS);

/** @param {() => Promise<void>} work */
async function attempt(work) {
  Object.assign(login, { failure: null, isBusy: true });
  await work().catch((error) => (login.failure = asApiError(error).message));
  login.isBusy = false;
  redraw();
}

export const beginLogin = () =>
  attempt(async () => {
    const { url, state, verifier } = await step({ redirectUri: PAGE });
    sessionStorage.setItem(ATTEMPT_KEY, JSON.stringify({ state, verifier, hash: location.hash }));
    location.assign(url);
  });

/** Finishes a login if the provider has sent the browser back, and finds out whether the node offers one. */
export function resumeLogin() {
  step().then(
    ({ issuer }) => (login.issuer = issuer ?? null) && redraw(),
    () => {},
  );
  const query = new URLSearchParams(location.search);
  if (!query.has('state')) return;
  const { state, verifier, hash = '' } = JSON.parse(sessionStorage.getItem(ATTEMPT_KEY) ?? '{}');
  sessionStorage.removeItem(ATTEMPT_KEY);
  history.replaceState(null, '', location.pathname + hash);
  attempt(async () => {
    const code = query.get('code');
    if (state !== query.get('state')) throw new ApiError(400, { detail: 'this tab has not started that login; sign in again' });
    if (!code) throw new ApiError(403, { detail: `the provider has refused the login: ${query.get('error')}` });
    keep(await step({ redirectUri: PAGE, verifier, code }));
    reset();
  });
}

// Signs in at the OpenID provider. The node builds the provider's URL and redeems the code.

import { ApiError, asApiError, setToken } from './api.js';
import { redraw, reset } from './store.js';

const PAGE = location.origin + location.pathname;
const ATTEMPT_KEY = `raftgate login ${location.pathname}`;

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
    setToken((await step({ redirectUri: PAGE, verifier, code })).token);
    reset();
  });
}

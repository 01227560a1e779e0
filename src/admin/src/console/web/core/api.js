// Sends requests to the admin API. Its paths are relative, so that the console works under a prefix.

/** @typedef {import('openapi').components['schemas']} Api */
/** @typedef {Record<string, string | number | boolean | null | undefined>} Parameters */

/**
 * @typedef {object} Options
 * @property {string} [method]
 * @property {object} [json]
 * @property {string} [yaml]
 * @property {string} [message] The reason for a write.
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 */

const TIMEOUT_MS = 10_000;
// Several clusters can share an origin under different prefixes.
const TOKEN_KEY = `raftgate token ${location.pathname}`;
export const RENEWAL_KEY = `raftgate renewal ${location.pathname}`;

/** A failed call. Its status is 0 if no response arrived. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {Partial<Api['Problem']>} problem
   */
  constructor(status, problem) {
    super(problem.detail ?? `a proxy in front of the node responds with ${status}`);
    this.status = status;
    this.errors = problem.errors ?? [];
    this.outcome = problem.outcome;
  }
}

/** @param {unknown} error */
export const asApiError = (error) => (error instanceof ApiError ? error : new ApiError(0, { detail: 'the node does not respond' }));

export const hasToken = () => sessionStorage.getItem(TOKEN_KEY) !== null;

/** The function that runs before each call, and renews a token that is about to expire. */
export const hooks = { beforeCall: async () => {} };

/** @param {string | null} token */
export function setToken(token) {
  sessionStorage.removeItem(RENEWAL_KEY);
  if (token === null) sessionStorage.removeItem(TOKEN_KEY);
  else sessionStorage.setItem(TOKEN_KEY, token);
}

/**
 * Joins a path from its segments and the parameters that have a value.
 * @param {(string | number)[]} segments
 * @param {Parameters} parameters
 */
export function pathOf(segments, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value || value === 0);
  const query = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return segments.map(encodeURIComponent).join('/') + (query && `?${query}`);
}

/**
 * Returns a successful response to the call `/v1/{path}`, or throws an `ApiError`.
 * @param {string} path
 * @param {Options} options
 */
export async function send(path, { method = 'GET', json, yaml, message, headers: given, signal } = {}) {
  await hooks.beforeCall();
  const headers = new Headers(given);
  const token = sessionStorage.getItem(TOKEN_KEY);
  if (token) headers.set('authorization', `Bearer ${token}`);
  if (json || yaml !== undefined) headers.set('content-type', json ? 'application/json' : 'application/yaml');
  // A header consists of bytes, which the node reads as UTF-8.
  if (message?.trim()) headers.set('raftgate-message', String.fromCharCode(...new TextEncoder().encode(message.trim())));
  // `fetch` rejects a relative URL if the page's own has a username.
  const url = new URL(`v1/${path}`, location.origin + location.pathname);
  const body = json ? JSON.stringify(json) : yaml;
  const response = await fetch(url, { method, headers, body, signal: signal ?? AbortSignal.timeout(TIMEOUT_MS) });
  if (response.ok) return response;
  // A proxy in front of the node may send another format.
  throw new ApiError(response.status, await response.json().catch(() => ({})));
}

/**
 * Returns the JSON body of a call.
 * @template T
 * @param {string} path
 * @param {Options} [options]
 * @returns {Promise<T>}
 */
export const call = async (path, options) => (await send(path, options)).json();

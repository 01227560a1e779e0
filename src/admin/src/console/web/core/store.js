// Loads the data that the current view reads, keeps it up to date, and drops it when no view reads it any more.

import { asApiError } from './api.js';

/** @import { ApiError } from './api.js' */

/**
 * The state of a query. With both data and an error, the data is stale.
 * @template T
 * @typedef {object} Result
 * @property {T} [data]
 * @property {ApiError} [error]
 * @property {boolean} isCurrent False while the result still belongs to an earlier version.
 */

/**
 * @typedef {object} Entry
 * @property {Result<any>} result
 * @property {(previous: any) => Promise<unknown>} load
 * @property {boolean} polls
 * @property {string} version
 * @property {boolean} isLoading
 * @property {number} loadedAt
 */

const POLL_INTERVAL_MS = 2000;

/** @type {Map<string, Entry>} */
const entries = new Map();
/** @type {Map<string, AbortController>} */
const tasks = new Map();
/** The keys of the queries and tasks that the current view uses. @type {Set<string>} */
const used = new Set();
let render = () => {};
let isScheduled = false;

/**
 * Calls `draw` now and after every change.
 * @param {() => void} draw
 */
export function start(draw) {
  render = draw;
  redraw();
  setInterval(() => document.hidden || reload((entry) => entry.polls), POLL_INTERVAL_MS);
  document.addEventListener('visibilitychange', () => {
    if (!document.hidden) reload((entry) => entry.polls);
    redraw();
  });
}

/** Renders again, once for all changes of the current event. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    used.clear();
    render();
    for (const key of entries.keys()) if (!used.has(key)) entries.delete(key);
    for (const [key, task] of tasks) if (!used.has(key) && tasks.delete(key)) task.abort();
  });
}

/**
 * Returns the state of a query, and loads it on first use and whenever `version` changes.
 * @template T
 * @param {string} key
 * @param {(previous: T | undefined) => Promise<T>} load
 * @param {{ polls?: boolean, version?: string | number }} options
 * @returns {Result<T>}
 */
export function query(key, load, { polls = false, version = '' } = {}) {
  used.add(key);
  const known = entries.get(key);
  const entry = known ?? { result: { isCurrent: false }, load, polls, version: '', isLoading: false, loadedAt: 0 };
  entries.set(key, entry);
  if (!known || entry.version !== String(version)) {
    Object.assign(entry, { load, polls, version: String(version), result: { ...entry.result, isCurrent: false } });
    refresh(entry);
  }
  return entry.result;
}

/** @param {Entry} entry */
async function refresh(entry) {
  if (entry.isLoading) return;
  entry.isLoading = true;
  const { version } = entry;
  try {
    entry.result = { data: await entry.load(entry.result.data), isCurrent: true };
    entry.loadedAt = Date.now();
  } catch (thrown) {
    const error = asApiError(thrown);
    const isTemporary = error.status === 0 || error.status >= 500;
    entry.result = { data: isTemporary ? entry.result.data : undefined, error, isCurrent: true };
    // The identity's query then shows the form for signing in.
    if (error.status === 401 && entries.get('whoami')?.result.data) entries.delete('whoami');
  }
  entry.isLoading = false;
  if (version !== entry.version) {
    entry.result.isCurrent = false;
    refresh(entry);
  }
  redraw();
}

/**
 * Loads queries again, in addition to those that failed temporarily.
 * @param {(entry: Entry) => boolean} isWanted
 */
export function reload(isWanted = () => true) {
  for (const entry of entries.values()) {
    const status = entry.result.error?.status;
    // Repeating a refused call would only fill the audit log.
    const isRefused = status === 401 || status === 403;
    if (!isRefused && (isWanted(entry) || status === 0 || Number(status) >= 500)) refresh(entry);
  }
}

/** Drops all data, because the credential has changed. */
export function reset() {
  entries.clear();
  redraw();
}

/** Returns the time and error of the oldest data that could not be refreshed, if there is any. */
export function staleness() {
  const stale = [...entries].filter(([key, { result }]) => used.has(key) && result.data && result.error);
  const oldest = stale.map(([, entry]) => entry).sort((one, other) => one.loadedAt - other.loadedAt)[0];
  return oldest && { since: oldest.loadedAt, reason: oldest.result.error?.message };
}

/**
 * Runs `work` once, and aborts it when the view no longer calls this function with `key`.
 * @param {string} key
 * @param {(signal: AbortSignal) => unknown} work
 */
export function task(key, work) {
  used.add(key);
  if (tasks.has(key)) return;
  const controller = new AbortController();
  tasks.set(key, controller);
  work(controller.signal);
}

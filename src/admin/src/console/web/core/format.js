// Formats numbers, times and commands.

const DAY_MS = 86_400_000;

/** @param {number} value */
export const count = (value) => Math.round(value).toLocaleString('en-US');

/** @param {number} perSecond */
export const rate = (perSecond) => (perSecond >= 9.95 || perSecond === 0 ? count(perSecond) : perSecond.toFixed(perSecond < 0.1 ? 2 : 1));

/**
 * Formats a share as a number of percent.
 * @param {number} share
 */
export const percent = (share) => (share * 100).toFixed(share === 0 || share === 1 ? 0 : share < 0.01 ? 2 : 1);

/**
 * Returns the number and the unit of a duration.
 * @param {number | null | undefined} seconds
 * @returns {[string, string]}
 */
export function durationParts(seconds) {
  if (seconds === null || seconds === undefined) return ['–', ''];
  // A quantile is at most the bound of the last bucket.
  if (seconds === 600) return ['>600', 's'];
  return seconds >= 0.9995 ? [seconds.toFixed(1), 's'] : [(seconds * 1000).toFixed(seconds < 0.00995 ? 1 : 0), 'ms'];
}

/** @param {number | null | undefined} seconds */
export const duration = (seconds) => durationParts(seconds).join(' ');

/**
 * @param {number} value
 * @param {string} one
 */
export const counted = (value, one, many = `${one}s`) => `${count(value)} ${value === 1 ? one : many}`;

/** @param {string} text */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {string} text */
export const sentence = (text) => capitalized(text).replace(/([^.?!])$/, '$1.');

/**
 * Lists the first few names.
 * @param {string[]} names
 */
export const listed = (names) => new Intl.ListFormat('en').format(names.length > 4 ? [...names.slice(0, 3), `${count(names.length - 3)} more`] : names);

/**
 * Formats the time of day in the browser's time zone.
 * @param {string | number} time
 */
export const clock = (time, hasSeconds = false) => new Date(time).toTimeString().slice(0, hasSeconds ? 8 : 5);

/** @param {string | number} time */
export function day(time) {
  const date = new Date(time);
  if (date.toDateString() === new Date().toDateString()) return 'Today';
  if (date.toDateString() === new Date(Date.now() - DAY_MS).toDateString()) return 'Yesterday';
  return date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short', year: 'numeric' });
}

/**
 * Formats a time of today as the time of day, and any other as its date.
 * @param {string} time
 */
export const moment = (time) => (day(time) === 'Today' ? clock(time) : day(time));

/** @param {string} time */
export function ago(time) {
  const minutes = Math.floor((Date.now() - Date.parse(time)) / 60_000);
  if (minutes < 1) return 'just now';
  if (minutes < 60) return `${minutes} min ago`;
  return minutes < 2880 ? `${Math.floor(minutes / 60)} h ago` : `${Math.floor(minutes / 1440)} days ago`;
}

/**
 * Formats a length of time in its largest fitting unit.
 * @param {number} seconds
 */
export function period(seconds) {
  const minutes = Math.floor(seconds / 60);
  if (minutes < 1) return counted(Math.floor(seconds), 'second');
  return minutes < 120 ? counted(minutes, 'minute') : minutes < 2880 ? counted(Math.floor(minutes / 60), 'hour') : counted(Math.floor(minutes / 1440), 'day');
}

/** @param {string} time */
export function fromNow(time) {
  const seconds = (Date.parse(time) - Date.now()) / 1000;
  return seconds < 0 ? `${period(-seconds)} ago` : `in ${period(seconds)}`;
}

/** @param {number | null | undefined} bytes */
export const size = (bytes) => (typeof bytes !== 'number' ? '–' : bytes < 2 ** 30 ? `${count(bytes / 2 ** 20)} MiB` : `${(bytes / 2 ** 30).toFixed(1)} GiB`);

/**
 * Builds a shell command for the cluster of this page.
 * @param {(string | number)[]} words
 * @param {{ message?: string, input?: string }} options
 */
export function command(words, { message = '', input } = {}) {
  const server = (location.origin + location.pathname).replace(/\/$/, '');
  const all = ['raftgate', ...words, ...(message.trim() ? [`--message=${message.trim()}`] : []), '--server', server].map(String);
  const line = all.map((word) => (/^[\w./:=@,-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(' ');
  if (input === undefined) return line;
  let end = 'END';
  while (input.includes(end)) end += '_';
  return `${line} <<'${end}'\n${input.replace(/\n?$/, '\n')}${end}`;
}

// Writes specs as lines of YAML, and compares and merges lists of lines.

/**
 * A range of old lines, and the lines that replace it.
 * @typedef {{ start: number, end: number, lines: string[] }} Edit
 */

/** The size of the comparison table above which two texts count as entirely different. */
const CELLS_MAX = 4_000_000;
const FIRST_KEYS = ['name', 'type'];

/** @param {unknown} value */
function scalar(value) {
  const isPlain = typeof value === 'string' && /^[\w/][\w./:{}@ -]*$/.test(value) && !/: |[: ]$|^(true|false|null|[\d.]+)$/.test(value);
  return isPlain ? value : JSON.stringify(value);
}

/** @param {unknown} value */
const isNested = (value) => typeof value === 'object' && value !== null && Object.keys(value).length > 0;

/**
 * Writes a value as YAML for display.
 * @param {unknown} value
 * @returns {string[]}
 */
export function yamlLines(value) {
  if (!isNested(value)) return [scalar(value)];
  if (Array.isArray(value)) return value.flatMap((item) => yamlLines(item).map((line, index) => (index ? '  ' : '- ') + line));
  const isFirst = (/** @type {string} */ key) => Number(FIRST_KEYS.includes(key));
  const fields = Object.entries(Object(value)).sort(([one], [other]) => isFirst(other) - isFirst(one));
  return fields.flatMap(([key, field]) => {
    const indent = Array.isArray(field) ? '' : '  ';
    if (isNested(field)) return [`${scalar(key)}:`, ...yamlLines(field).map((line) => indent + line)];
    if (typeof field !== 'string' || !field.includes('\n')) return [`${scalar(key)}: ${scalar(field)}`];
    return [`${scalar(key)}: |`, ...field.replace(/\n$/, '').split('\n').map((line) => indent + line)];
  });
}

/**
 * Returns the numbers of items that two lists share at their start and at their end.
 * @param {string[]} one
 * @param {string[]} other
 */
export function commonEnds(one, other) {
  const shorter = Math.min(one.length, other.length);
  let head = 0;
  while (head < shorter && one[head] === other[head]) head++;
  let tail = 0;
  while (head + tail < shorter && one.at(-1 - tail) === other.at(-1 - tail)) tail++;
  return { head, tail };
}

/**
 * Returns the edits that turn `before` into `after`, around their longest common subsequence.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Edit[]}
 */
export function edits(before, after) {
  const { head, tail } = commonEnds(before, after);
  const removed = before.slice(head, before.length - tail);
  const added = after.slice(head, after.length - tail);
  if (removed.length * added.length > CELLS_MAX) return [{ start: head, end: head + removed.length, lines: added }];
  const common = commonLengths(removed, added);
  /** @type {Edit[]} */
  const found = [];
  for (let row = 0, column = 0; row < removed.length || column < added.length; ) {
    if (removed[row] === added[column]) {
      row++;
      column++;
      continue;
    }
    let edit = found.at(-1);
    if (edit?.end !== head + row) found.push((edit = { start: head + row, end: head + row, lines: [] }));
    const line = added[column];
    if (line !== undefined && (row === removed.length || common(row, column + 1) >= common(row + 1, column))) {
      edit.lines.push(line);
      column++;
    } else {
      edit.end++;
      row++;
    }
  }
  return found;
}

/**
 * Returns a function for the length of the longest common subsequence after two positions.
 * @param {string[]} rows
 * @param {string[]} columns
 */
function commonLengths(rows, columns) {
  const width = columns.length + 1;
  const table = new Uint16Array((rows.length + 1) * width);
  const at = (/** @type {number} */ row, /** @type {number} */ column) => table[row * width + column] ?? 0;
  for (let row = rows.length - 1; row >= 0; row--) {
    for (let column = columns.length - 1; column >= 0; column--) {
      const isSame = rows[row] === columns[column];
      table[row * width + column] = isSame ? at(row + 1, column + 1) + 1 : Math.max(at(row + 1, column), at(row, column + 1));
    }
  }
  return at;
}

/**
 * Applies the changes of two versions to their common base. Returns null if they touch the same place.
 * @param {string} base
 * @param {string} ours
 * @param {string} theirs
 */
export function merge(base, ours, theirs) {
  const lines = base.split('\n');
  const all = [ours, theirs].flatMap((text) => edits(lines, text.split('\n'))).sort((one, other) => one.start - other.start);
  const pieces = [];
  let position = 0;
  for (const [index, edit] of all.entries()) {
    const previous = all[index - 1];
    if (JSON.stringify(edit) === JSON.stringify(previous)) continue;
    // Lines that are inserted next to another edit could belong before or after it.
    const hasInsertion = edit.start === edit.end || previous?.start === previous?.end;
    if (edit.start < position || (previous && edit.start === position && hasInsertion)) return null;
    pieces.push(lines.slice(position, edit.start), edit.lines);
    position = edit.end;
  }
  return [...pieces.flat(), ...lines.slice(position)].join('\n');
}

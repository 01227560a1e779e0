// Relates the lines of a YAML document to its fields, and writes YAML. A flow value counts as its line's field.

/** @typedef {{ column: number, name: string, isItem: boolean }} Level */

const LINE = /^( *)((?:- +|-$)*)(?:("[^"]*"|'[^']*'|[^\s#{["'][^:]*):(?: +(.*)|$))?/;

/**
 * Returns the path of the field on each line. An empty line belongs to the object that its indentation continues.
 * @param {string} text
 */
export function outline(text) {
  /** @type {Level[]} */
  let open = [];
  /** The column after which lines are the content of a block scalar. */
  let scalar = Infinity;
  return text.split('\n').map((line) => {
    const [, indent = '', dashes = '', key, value = ''] = LINE.exec(line.trimEnd() || line) ?? [];
    if (indent.length > scalar) return open.map(({ name }) => name);
    if (/^\s*(#|$)/.test(line)) return open.filter(({ column }) => column < indent.length).map(({ name }) => name);
    for (const { index } of dashes.matchAll(/-/g)) {
      const column = indent.length + index;
      const previous = open.find((level) => level.column === column && level.isItem);
      open = open.filter((level) => level.column < column || (level.column === column && !level.isItem));
      open.push({ column, name: String(Number(previous?.name ?? -1) + 1), isItem: true });
    }
    const column = indent.length + dashes.length;
    if (key) open = [...open.filter((level) => level.column < column), { column, name: key.replace(/^["']|["']$/g, ''), isItem: false }];
    scalar = /^[|>]/.test(value) ? column : Infinity;
    return open.map(({ name }) => name);
  });
}

/**
 * Returns the number of the line that has a field, or else its closest parent. The field is in the spec, unless only
 * the top level has it.
 * @param {string} text
 * @param {string} pointer
 */
export function lineOf(text, pointer) {
  const paths = outline(text);
  const find = (/** @type {string[]} */ names) => paths.findIndex((path) => names.every((name, depth) => path[depth] === name));
  const names = pointer.replace(/^\/spec(?=\/|$)/, '').split('/').slice(1).map((name) => name.replaceAll('~1', '/').replaceAll('~0', '~'));
  const isOnTop = names.length === 1 && find(['spec', ...names]) < 0 && find(names) >= 0;
  const whole = isOnTop ? names : ['spec', ...names];
  const known = whole.findLastIndex((_, index) => find(whole.slice(0, index + 1)) >= 0) + 1;
  let line = known ? find(whole.slice(0, known)) : -1;
  // In a flow value, the remaining names appear in order.
  const lines = text.split('\n');
  for (const name of whole.slice(known)) {
    const isInside = (/** @type {number} */ index) => whole.slice(0, known).every((parent, depth) => paths[index]?.[depth] === parent);
    const next = lines.findIndex((content, index) => index >= line && isInside(index) && content.replaceAll('"', '').includes(`${name}:`));
    if (next >= 0) line = next;
  }
  return line < 0 ? null : line + 1;
}

/**
 * Returns the name of a document in block or flow style.
 * @param {string} text
 */
export function nameOf(text) {
  const own = text.split('\n')[outline(text).findIndex((path) => path.join() === 'name')];
  return /(?:^\s*|[{,]\s*)"?name"?: *["']?([^\s"',}]+)/m.exec(own ?? text)?.[1];
}

/**
 * Writes a value in block style.
 * @param {unknown} value
 * @returns {string}
 */
export function toYaml(value) {
  if (typeof value === 'string') return /^[a-z/][\w./-]*(:\d+)?$/i.test(value) && !/^(true|false|null|y|n|yes|no|on|off)$/i.test(value) ? value : JSON.stringify(value);
  if (typeof value !== 'object' || value === null || !Object.keys(value).length) return JSON.stringify(value);
  if (Array.isArray(value)) return value.map((item) => `- ${toYaml(item).replaceAll('\n', '\n  ')}`).join('\n');
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  const nested = (/** @type {unknown} */ field) => typeof field === 'object' && field !== null && Object.keys(field).length > 0;
  return fields.map(([name, field]) => (nested(field) ? `${name}:\n${toYaml(field).replace(/^/gm, Array.isArray(field) ? '' : '  ')}` : `${name}: ${toYaml(field)}`)).join('\n');
}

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
 * Returns the number of the line that has a field of the spec, or else its closest parent.
 * @param {string[][]} paths
 * @param {string} pointer
 */
export function lineOf(paths, pointer) {
  const names = ['spec', ...pointer.replace(/^\/spec(?=\/|$)/, '').split('/').slice(1)].map((name) => name.replaceAll('~1', '/').replaceAll('~0', '~'));
  for (; names.length > 0; names.pop()) {
    const index = paths.findIndex((path) => names.every((name, depth) => path[depth] === name));
    if (index >= 0) return index + 1;
  }
  return null;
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

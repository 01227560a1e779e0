// Describes elements, and updates the page in place so that it keeps focus, selection and scroll position.
// Text only ever becomes a text node or an attribute's value, so data cannot turn into markup.

/** @typedef {View | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | ChildList} Child */
/** @typedef {{ length: number, [index: number]: Child }} ChildList */
/** @typedef {(event: Event) => unknown} Listener */
/** @typedef {{ [name: string]: string | number | boolean | null | undefined | Listener | Record<string, string> }} Attributes */

const SVG_TAGS = new Set(['svg', 'path']);

/** The description of an element. */
export class View {
  /**
   * @param {string} selector The tag and its fixed classes, such as `div.card`.
   * @param {Attributes} attributes
   * @param {Child[]} children
   */
  constructor(selector, attributes, children) {
    const [tag = 'div', ...classes] = selector.split('.');
    const { key, class: varying, ...rest } = attributes;
    this.tag = tag;
    this.identity = `${selector} ${key ?? ''}`;
    /** @type {Attributes} */
    this.attributes = { ...rest, class: [...classes, varying].filter(Boolean).join(' ') || null };
    this.children = children;
  }
}

/**
 * Describes an element. The attribute `key` identifies it among similar siblings, `style` has CSS properties, and
 * names that start with `on` are listeners.
 * @param {string} selector
 * @param {Attributes | Child} [first]
 * @param {...Child} rest
 */
export function h(selector, first, ...rest) {
  const isAttributes = first?.constructor === Object;
  return isAttributes
    ? new View(selector, /** @type {Attributes} */ (first), rest)
    : new View(selector, {}, [/** @type {Child} */ (first), ...rest]);
}

/** @type {WeakMap<Node, View>} */
const shown = new WeakMap();

/**
 * Makes the content of `parent` match `content`, and reuses its elements.
 * @param {Element} parent
 * @param {Child} content
 */
export function patch(parent, content) {
  const unused = Map.groupBy(parent.childNodes, (node) => shown.get(node)?.identity ?? 'text');
  const pairs = leaves(content).map((leaf) => {
    const reused = unused.get(leaf instanceof View ? leaf.identity : 'text')?.shift();
    return { leaf, node: reused ?? create(leaf) };
  });
  // Removing first means that the remaining nodes rarely have to move, which would take their focus.
  for (const node of [...unused.values()].flat()) node.remove();
  let next = parent.firstChild;
  for (const { leaf, node } of pairs) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
    if (leaf instanceof View) update(/** @type {HTMLElement} */ (node), leaf);
    else if (node.nodeValue !== leaf) node.nodeValue = leaf;
  }
}

/**
 * @param {Child} content
 * @returns {(View | string)[]}
 */
function leaves(content) {
  if (content instanceof View) return [content];
  if (Array.isArray(content)) return content.flatMap(leaves);
  return content || content === 0 ? [String(content)] : [];
}

/** @param {View | string} leaf */
function create(leaf) {
  if (!(leaf instanceof View)) return document.createTextNode('');
  return SVG_TAGS.has(leaf.tag) ? document.createElementNS('http://www.w3.org/2000/svg', leaf.tag) : document.createElement(leaf.tag);
}

/**
 * @param {HTMLElement} element
 * @param {View} view
 */
function update(element, view) {
  const before = shown.get(element)?.attributes ?? {};
  shown.set(element, view);
  // The options of a `select` must exist before its value is set.
  if (view.tag !== 'textarea') patch(element, view.children);
  for (const name of Object.keys({ ...before, ...view.attributes })) {
    const value = view.attributes[name];
    if (value === before[name] && view.tag !== 'select') continue;
    if (name === 'style') {
      Object.assign(element.style, value);
    } else if (name.startsWith('on') || name === 'checked' || (name === 'value' && view.tag !== 'option')) {
      if (Reflect.get(element, name) !== value) Reflect.set(element, name, value ?? null);
    } else if (value === null || value === undefined || value === false) {
      element.removeAttribute(name);
    } else {
      element.setAttribute(name, value === true ? '' : String(value));
    }
  }
}

/**
 * Returns a listener that passes the text of a field to `action`.
 * @param {(text: string) => unknown} action
 * @returns {Listener}
 */
export const withText = (action) => (event) => action(/** @type {HTMLInputElement} */ (event.target).value);

/**
 * Returns a listener that passes the named fields of a form to `action`, without loading a page.
 * @param {(fields: Record<string, string>) => unknown} action
 * @returns {Listener}
 */
export const withFields = (action) => (event) => {
  event.preventDefault();
  const fields = [...new FormData(/** @type {HTMLFormElement} */ (event.currentTarget))];
  action(Object.fromEntries(fields.map(([name, value]) => [name, String(value).trim()])));
};

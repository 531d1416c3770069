// A minimal virtual DOM. Strings only ever become text nodes or attribute values, so cluster data cannot become markup.

const svgTags = new Set(['svg', 'path']);
const rendered = new WeakMap(); // DOM node -> its description

class Description {
  constructor(tag, attributes, children) {
    Object.assign(this, {tag, attributes, children});
  }
}

const flatten = content => [content].flat(Infinity)
  .filter(child => child != null && child !== false && child !== '')
  .map(child => child instanceof Description ? child : String(child));

/**
 * Describes an element: h('a.button', {href}, 'Text'). The attributes are optional; null, false and empty children are
 * skipped. An element with a `key` attribute is reused wherever that key goes among its siblings. Any other element is reused
 * while its position and its tag stay the same.
 */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const attributes = children[0]?.constructor === Object ? {...children.shift()} : {};
  attributes.class = [...classes, attributes.class].filter(Boolean).join(' ') || null;
  return new Description(tag || 'div', attributes, flatten(children));
}

const keyOf = description => description?.attributes?.key;

/** Updates the children of parent in place, which preserves focus, scroll position and selected text. */
export function render(parent, content) {
  const children = flatten(content);
  const keyed = keepKeyed(parent, children);
  let node = parent.firstChild;
  for (const next of children) {
    const previous = node && rendered.get(node);
    const isPositional = node && keyOf(previous) == null && keyOf(next) == null;
    const match = keyed.get(next) ?? (isPositional && previous && previous.tag === next.tag && node);
    if (!match) {
      parent.insertBefore(create(next), node);
      if (isPositional) node = remove(node);
      continue;
    }

    // A node that moves loses the focus, so the others make way for the one that has it.
    while (node !== match && match.contains(document.activeElement)) {
      const following = node.nextSibling;
      parent.append(node);
      node = following;
    }
    if (node === match) node = node.nextSibling;
    else parent.insertBefore(match, node);
    update(match, rendered.get(match), next);
  }
  while (node) node = remove(node);
}

/** Maps each description with a key to the child that has that key, and removes the children whose keys have gone. */
function keepKeyed(parent, descriptions) {
  const wanted = Map.groupBy(descriptions.filter(next => keyOf(next) != null), keyOf);
  const kept = new Map();
  for (const node of [...parent.childNodes]) {
    const previous = rendered.get(node);
    if (keyOf(previous) == null) continue;
    const next = wanted.get(keyOf(previous))?.shift();
    if (next?.tag === previous.tag) kept.set(next, node);
    else node.remove();
  }
  return kept;
}

/** Builds the DOM node for a description. */
export function create(description) {
  const {tag} = description;
  const node = !tag ? document.createTextNode('')
    : svgTags.has(tag) ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  update(node, {attributes: {}}, description);
  return node;
}

function remove(node) {
  const following = node.nextSibling;
  node.remove();
  return following;
}

function update(node, previous, next) {
  if (previous === next) return;
  rendered.set(node, next);
  if (!next.tag) {
    node.data = next;
    return;
  }
  for (const name in {...previous.attributes, ...next.attributes}) {
    if (name !== 'key' && previous.attributes[name] !== next.attributes[name]) set(node, name, next.attributes[name]);
  }
  render(node, next.children);
}

function set(node, name, value) {
  if (name.startsWith('on') || name === 'value') node[name] = value ?? null;
  else if (name === 'style') node.style.cssText = value ?? ''; // the content security policy forbids the attribute
  else if (value == null || value === false && !name.startsWith('aria-')) node.removeAttribute(name);
  else node.setAttribute(name, value);
}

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
 * skipped. An element is reused while its position, its tag and its `key` attribute stay the same.
 */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const attributes = children[0]?.constructor === Object ? {...children.shift()} : {};
  attributes.class = [...classes, attributes.class].filter(Boolean).join(' ') || null;
  return new Description(tag || 'div', attributes, flatten(children));
}

/** Updates the children of parent in place, which preserves focus, scroll position and selected text. */
export function render(parent, content) {
  let node = parent.firstChild;
  for (const next of flatten(content)) {
    const previous = node && rendered.get(node);
    if (previous && previous.tag === next.tag && previous.attributes?.key === next.attributes?.key) {
      update(node, previous, next);
      node = node.nextSibling;
    } else {
      parent.insertBefore(create(next), node);
      node = node && remove(node);
    }
  }
  while (node) node = remove(node);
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

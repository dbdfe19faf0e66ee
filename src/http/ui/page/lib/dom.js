// A small virtual DOM. Views describe elements with `h`, and `patch` changes the document to match.
//
// `patch` reuses existing elements, so they keep their focus, selection and scroll position while the data
// changes. A string always becomes a text node, so data from the store is never interpreted as HTML.

/**
 * The attributes of an element, and its event handlers such as `onclick`. Three names are special:
 * - `key` identifies the element among its siblings, even if their order changes.
 * - `value` sets the content of an input.
 * - `mounted` is called once with the element, after it has been inserted into the document.
 * @typedef {Record<string, string | number | boolean | undefined | ((argument: any) => unknown)>} Props
 */

/**
 * @typedef {{selector: string, props: Props, children: VirtualNode[]}} VirtualElement
 * @typedef {VirtualElement | string} VirtualNode
 * @typedef {VirtualNode | number | boolean | null | undefined | Children} Child
 * @typedef {Child[]} Children
 */

const HTML_NAMESPACE = "http://www.w3.org/1999/xhtml";
const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

/**
 * For each DOM node that `patch` has created: its ID among its siblings, and its latest description.
 * @type {WeakMap<Node, {id: string, virtual?: VirtualElement}>}
 */
const rendered = new WeakMap();

/**
 * Describes an element, as in `h("a.brand", { href: "#/" }, "Spinney")`. Children that are booleans, `null`,
 * `undefined` or empty strings are left out, so `condition && child` shows a child conditionally.
 * @param {string} selector A tag followed by any classes, as in `button.primary`.
 * @param {(Props | Child)[]} rest Optional props, followed by the children.
 * @returns {VirtualElement}
 */
export function h(selector, ...rest) {
  // Props and virtual elements are both plain objects, but only an element contains a selector.
  const first = rest[0];
  const hasProps = first?.constructor === Object && !Object.hasOwn(/** @type {object} */ (first), "selector");
  const props = hasProps ? /** @type {Props} */ (rest.shift()) : {};

  return { selector, props, children: flatten(/** @type {Children} */ (rest)) };
}

/**
 * Turns nested children into one list, without those that display nothing.
 * @param {Child} child
 * @returns {VirtualNode[]}
 */
function flatten(child) {
  if (Array.isArray(child)) return child.flatMap(flatten);
  if (typeof child === "number") return [String(child)];
  if (!child || child === true) return [];
  return [child];
}

/**
 * Changes the children of `parent` so that they match `content`.
 * @param {Element} parent
 * @param {Child} content
 */
export function patch(parent, content) {
  const children = flatten(content);
  const ids = assignIds(children);

  // Remove obsolete nodes first. Otherwise the nodes after them would be moved, and lose the focus.
  const wantedIds = new Set(ids);
  /** @type {Map<string, ChildNode>} */
  const reusable = new Map();
  for (const node of [...parent.childNodes]) {
    const id = rendered.get(node)?.id;
    if (id !== undefined && wantedIds.has(id)) {
      reusable.set(id, node);
    } else {
      node.remove();
    }
  }

  // All nodes before `cursor` are already in their final position.
  let cursor = parent.firstChild;
  for (const [i, child] of children.entries()) {
    const id = ids[i];
    const node = reusable.get(id) ?? createNode(child);
    if (node === cursor) {
      cursor = node.nextSibling;
    } else {
      parent.insertBefore(node, cursor);
    }

    if (typeof child === "string") {
      if (node.nodeValue !== child) node.nodeValue = child;
      rendered.set(node, { id });
    } else {
      updateElement(/** @type {Element} */ (node), child);
      rendered.set(node, { id, virtual: child });
    }
  }
}

/**
 * Returns an ID for each sibling, by which the next `patch` recognises it. The ID consists of the selector,
 * the `key` prop, and a counter that distinguishes siblings for which both are equal.
 * @param {VirtualNode[]} siblings
 */
function assignIds(siblings) {
  const counts = new Map();
  const ids = [];
  for (const sibling of siblings) {
    const kind = typeof sibling === "string" ? "" : `${sibling.selector} ${sibling.props.key}`;
    const count = (counts.get(kind) ?? 0) + 1;
    counts.set(kind, count);
    ids.push(`${count} ${kind}`);
  }
  return ids;
}

/**
 * Creates a text node or an empty element. `updateElement` adds the props and children later.
 * @param {VirtualNode} virtual
 */
function createNode(virtual) {
  if (typeof virtual === "string") return document.createTextNode(virtual);

  const [tag, ...classes] = virtual.selector.split(".");
  const isSvg = tag === "svg" || tag === "path";
  const element = document.createElementNS(isSvg ? SVG_NAMESPACE : HTML_NAMESPACE, tag);
  element.classList.add(...classes);
  return element;
}

/**
 * Changes the props and children of an element so that they match `virtual`.
 * @param {Element} element
 * @param {VirtualElement} virtual
 */
function updateElement(element, virtual) {
  // A view can cache the description of a large subtree, which then does not have to be compared.
  const previous = rendered.get(element)?.virtual;
  if (previous === virtual) return;

  for (const name of Object.keys({ ...previous?.props, ...virtual.props })) {
    const value = virtual.props[name];
    if (value !== previous?.props[name]) setProp(element, name, value);
  }
  patch(element, virtual.children);

  const { mounted } = virtual.props;
  if (!previous && typeof mounted === "function") mounted(element);
}

/**
 * @param {Element} element
 * @param {string} name
 * @param {Props[string]} value
 */
function setProp(element, name, value) {
  if (name === "key" || name === "mounted") return;

  // Event handlers and the content of an input are properties of the element, not attributes.
  if (name.startsWith("on") || name === "value") {
    if (Reflect.get(element, name) !== value) Reflect.set(element, name, value);
    return;
  }

  // In ARIA, an attribute that is "false" means something else than a missing one.
  if (value === undefined || (value === false && !name.startsWith("aria-"))) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, String(value));
  }
}

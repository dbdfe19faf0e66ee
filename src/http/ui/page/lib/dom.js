// Views describe the page with `h`, and `patch` changes the document to match. Elements that stay keep their
// focus, selection and scroll position while the data changes. Strings only ever become text nodes.

/**
 * Props are attributes, and handlers such as `onclick`. `key` tells siblings apart, `value` is the content of
 * an input, and `mounted` is called with the element once it is in the document.
 * @typedef {Record<string, string | number | boolean | undefined | ((argument: any) => unknown)>} Props
 * @typedef {{selector: string, props: Props, children: (View | string)[]}} View
 * @typedef {View | string | number | boolean | null | undefined | Children} Child
 * @typedef {Child[]} Children
 */

/** @type {WeakMap<Node, {id: string, view?: View}>} */
const drawn = new WeakMap();

/**
 * Describes an element, with optional props. Children that are `false`, `undefined` or empty are left out.
 * @param {string} selector As in `button.primary`. @param {(Props | Child)[]} rest @returns {View}
 */
export function h(selector, ...rest) {
  const [first] = rest;
  const hasProps = first?.constructor === Object && !Object.hasOwn(/** @type {object} */ (first), "selector");
  const props = hasProps ? /** @type {Props} */ (rest.shift()) : {};
  return { selector, props, children: flatten(/** @type {Children} */ (rest)) };
}

/** @param {Child} child @returns {(View | string)[]} */
function flatten(child) {
  if (Array.isArray(child)) return child.flatMap(flatten);
  if (typeof child === "number") return [String(child)];
  return child && child !== true ? [child] : [];
}

/** Makes `content` the children of `parent`. @param {Element} parent @param {Child} content */
export function patch(parent, content) {
  const views = flatten(content);
  const ids = identify(views);
  const wanted = new Set(ids);
  /** @type {Map<string, ChildNode>} */
  const kept = new Map();
  // Removals come first: an element that has to move loses the focus.
  for (const node of [...parent.childNodes]) {
    const id = drawn.get(node)?.id;
    if (id !== undefined && wanted.has(id)) kept.set(id, node);
    else node.remove();
  }
  let next = parent.firstChild;
  for (const [i, view] of views.entries()) {
    const node = kept.get(ids[i]) ?? create(view);
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
    if (typeof view !== "string") update(/** @type {Element} */ (node), view);
    else if (node.nodeValue !== view) node.nodeValue = view;
    drawn.set(node, { id: ids[i], view: typeof view === "string" ? undefined : view });
  }
}

/** Names each view by its selector, its key, and its position among equals. @param {(View|string)[]} views */
function identify(views) {
  const counts = new Map();
  return views.map((view) => {
    const kind = typeof view === "string" ? "" : `${view.selector} ${view.props.key}`;
    counts.set(kind, (counts.get(kind) ?? 0) + 1);
    return `${counts.get(kind)} ${kind}`;
  });
}

/** @param {View | string} view */
function create(view) {
  if (typeof view === "string") return document.createTextNode(view);
  const [tag, ...classes] = view.selector.split(".");
  const namespace = tag === "svg" || tag === "path" ? "2000/svg" : "1999/xhtml";
  const element = document.createElementNS(`http://www.w3.org/${namespace}`, tag);
  element.classList.add(...classes);
  return element;
}

/** @param {Element} element @param {View} view */
function update(element, view) {
  const before = drawn.get(element)?.view;
  if (before === view) return;
  for (const name of Object.keys({ ...before?.props, ...view.props })) {
    const value = view.props[name];
    if (value === before?.props[name] || name === "key" || name === "mounted") continue;
    if (name.startsWith("on") || name === "value") {
      if (Reflect.get(element, name) !== value) Reflect.set(element, name, value);
    } else if (value === undefined || (value === false && !name.startsWith("aria-"))) {
      element.removeAttribute(name);
    } else {
      element.setAttribute(name, String(value));
    }
  }
  patch(element, view.children);
  if (!before && typeof view.props.mounted === "function") view.props.mounted(element);
}

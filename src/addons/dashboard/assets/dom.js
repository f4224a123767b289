// Builds the page and keeps it up to date.
//
// A view returns a tree of h() nodes; render() changes the document to match it and keeps what stays the same, so that
// focus, selection and scroll positions survive live updates. Strings become text nodes and attribute values, never
// markup: names and values from the cluster cannot inject anything.

const SVG = "http://www.w3.org/2000/svg";

/** A node: `h("a", {href: "#/"}, "text", child)`. `key` identifies a child among its siblings. */
export function h(tag, props, ...children) {
  const { key, ...rest } = props || {};
  return { tag, key, props: rest, children: flatten(children) };
}

function flatten(children) {
  const all = [];
  for (const child of children.flat(Infinity)) {
    if (child === null || child === undefined || child === true || child === false) continue;
    all.push(typeof child === "object" ? child : { text: String(child) });
  }
  return all;
}

/** Makes `root` contain exactly `node`. */
export function render(root, node) {
  updateChildren(root, root.__shown || [], [node], false);
  root.__shown = [node];
}

function create(node, inSvg) {
  if (node.text !== undefined) {
    node.dom = document.createTextNode(node.text);
    return node.dom;
  }
  const isSvg = inSvg || node.tag === "svg";
  const dom = isSvg ? document.createElementNS(SVG, node.tag) : document.createElement(node.tag);
  node.dom = dom;
  updateChildren(dom, [], node.children, isSvg);
  for (const name in node.props) setProp(dom, name, node.props[name], undefined);
  if (node.props.mount) node.unmount = node.props.mount(dom);
  return dom;
}

function update(old, node, inSvg) {
  node.dom = old.dom;
  if (node.text !== undefined) {
    if (old.text !== node.text) node.dom.data = node.text;
    return;
  }
  const isSvg = inSvg || node.tag === "svg";
  node.unmount = old.unmount;
  updateChildren(node.dom, old.children, node.children, isSvg);
  for (const name in old.props) if (!(name in node.props)) setProp(node.dom, name, undefined, old.props[name]);
  for (const name in node.props) setProp(node.dom, name, node.props[name], old.props[name]);
  if (node.props.updated) node.props.updated(node.dom);
}

function setProp(dom, name, value, old) {
  if (name === "mount" || name === "updated") return;
  if (name.startsWith("on")) {
    dom[name.toLowerCase()] = value || null;
  } else if (name === "style") {
    // Through the object model, which the page's content security policy allows.
    for (const key in old || {}) if (!value || !(key in value)) dom.style.removeProperty(key);
    for (const key in value || {}) dom.style.setProperty(key, value[key]);
  } else if (name === "value" || name === "checked" || name === "selected") {
    if (dom[name] !== value) dom[name] = value ?? "";
  } else if (value === old) {
    return;
  } else if (value === undefined || value === null || value === false) {
    dom.removeAttribute(name === "className" ? "class" : name);
  } else {
    dom.setAttribute(name === "className" ? "class" : name, value === true ? "" : value);
  }
}

const isSame = (old, node) => old.tag === node.tag && (old.text === undefined) === (node.text === undefined);

function updateChildren(parent, before, after, isSvg) {
  const keyed = new Map();
  const plain = [];
  for (const old of before) old.key === undefined ? plain.push(old) : keyed.set(old.key, old);
  let nextPlain = 0;
  const kept = new Set();
  const matches = after.map((node) => {
    const old = node.key === undefined ? plain[nextPlain++] : keyed.get(node.key);
    return old && isSame(old, node) && !kept.has(old) && kept.add(old) && old;
  });
  // Remove first: moving the others past them would reset their focus and scroll positions.
  for (const old of before) if (!kept.has(old)) remove(old);
  let place = parent.firstChild;
  after.forEach((node, at) => {
    if (matches[at]) update(matches[at], node, isSvg);
    else create(node, isSvg);
    if (node.dom === place) place = place.nextSibling;
    else parent.insertBefore(node.dom, place);
  });
}

function remove(node) {
  forget(node);
  node.dom.remove();
}

function forget(node) {
  if (node.text !== undefined) return;
  if (typeof node.unmount === "function") node.unmount();
  node.children.forEach(forget);
}

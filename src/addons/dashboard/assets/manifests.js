// @ts-check
// Finds the objects in a text that `kubectl create --filename` would take.
//
// This only cuts the text and reads where each piece goes. The server parses the pieces, so no value is reinterpreted here.

/** @typedef {{apiVersion: string, kind: string, namespace: string, name: string, body: string}} Manifest */

const QUOTED = String.raw`"[^"\\]*(?:\\[^][^"\\]*)*"|'[^']*(?:''[^']*)*'`;
const WORD = String.raw`(?:[^\s,[\]{}:]+|:(?![\s,[\]{}]))+`;
/** A quote or `#` inside of a plain scalar is part of it. */
const FLOW_TOKEN = new RegExp(String.raw`${QUOTED}|#.*|[,[\]{}:]|[&!][^\s,[\]{}]*|${WORD}(?:\s+(?![#\s])${WORD})*`, "g");
/** Comments, anchors and tags in front of a value. */
const PREAMBLE = /^(?:\s*(?:#.*|[&!]\S*))*(?:\s*\n)?/;
const KEY = new RegExp(String.raw`^\s*(${QUOTED}|<<|[\w./-]+)\s*:(?=\s|$)`);
const DASH = /^ *-(?=\s|$)/;
const ALIAS = /^\s*\*([\w-]+)/;

/** @type {(text: string) => string} */
const content = (text) => text.replace(PREAMBLE, "");
/** @type {(text: string) => boolean} */
const isFlow = (text) => /^\s*[[{]/.test(content(text));

/**
 * Cuts text in flow style. `top` has each outermost collection and then the rest, `inner` their entries.
 * @param {string} text
 */
function cutFlow(text) {
  const top = [];
  const inner = [];
  let depth = 0;
  let topStart = 0;
  let innerStart = 0;

  for (const { 0: token, index } of text.matchAll(FLOW_TOKEN)) {
    const closes = token === "}" || token === "]";
    if (depth === 1 && (closes || token === ",")) inner.push(text.slice(innerStart, index));
    if (token === "{" || token === "[") depth += 1;
    if (depth === 1 && ["{", "[", ","].includes(token)) innerStart = index + 1;
    if (closes) depth -= 1;
    if (closes && depth === 0) {
      top.push(text.slice(topStart, index + 1));
      topStart = index + 1;
    }
  }
  return { top: [...top, text.slice(topStart)], inner };
}

/**
 * The entries of a mapping or sequence. In block style, each begins with an outermost line that matches `start`.
 * @type {(text: string, start: RegExp) => string[]}
 */
function entries(text, start) {
  if (isFlow(text)) return cutFlow(content(text)).inner.filter((entry) => content(entry).trim());

  const lines = content(text).split(/(?<=\n)/);
  const indent = lines[0].search(/\S/);
  const found = [];
  for (const line of lines) {
    if (line.search(/\S/) === indent && start.test(line)) found.push(line);
    else if (found.length) found[found.length - 1] += line;
  }
  return found;
}

/**
 * The value that an alias stands for, and the text in front of that. Other values stay as they are.
 * @param {string} text
 * @param {string} scope where the anchors are
 */
function resolved(text, scope) {
  const alias = ALIAS.exec(content(text))?.[1];
  const anchor = alias && [...scope.matchAll(new RegExp(String.raw`&${alias}(?=\s)`, "g"))].at(-1);
  if (!anchor) return { value: text, before: scope };

  const lines = content(scope.slice(anchor.index)).split(/(?<=\n)/);
  const indent = lines[0].search(/\S/);
  const end = lines.findIndex((line) => /^\s*[^\s#]/.test(line) && line.search(/\S/) < indent);
  const value = isFlow(lines[0]) ? cutFlow(lines.join("")).top[0] : lines.slice(0, end < 0 ? undefined : end).join("");
  return { value, before: scope.slice(0, anchor.index) };
}

/**
 * The text of each value of a mapping, with those that it merges.
 * @type {(text: string, scope: string) => Map<string, string>}
 */
function fields(text, scope) {
  const { value: mapping, before } = resolved(text, scope);
  const own = new Map();
  for (const entry of entries(mapping, KEY)) {
    const [, key, value] = /^\s*["']?(<<|[\w./-]+)["']?\s*:([^]*)/.exec(content(entry)) || [];
    if (key) own.set(key, value);
  }
  if (!own.has("<<")) return own;

  const merged = own.get("<<");
  const sources = /^\s*[[-]/.test(content(merged)) ? itemsOf(merged) : [merged];
  // The first source takes precedence.
  return new Map([...sources.reverse().flatMap((source) => [...fields(source, before)]), ...own]);
}

/**
 * A space takes the place of each dash, so that an item's first line stays aligned with its others.
 * @type {(sequence: string) => string[]}
 */
const itemsOf = (sequence) => entries(sequence, DASH).map((item) => item.replace(DASH, (dash) => " ".repeat(dash.length)));

/**
 * A scalar that is a name, or "".
 * @type {(text: string | undefined, scope: string) => string}
 */
function nameIn(text, scope) {
  const value = content(resolved(text || "", scope).value).trim();
  if (/^(null|Null|NULL)(\s|$)/.test(value)) return "";
  return /^(?:["']|[|>]-\s+)?([\w./:-]+)/.exec(value)?.[1] || "";
}

/**
 * An item of a list may refer to anchors in `earlier` parts of the list, so the server has to read those too. They become the
 * value of a key that is overridden, and leave nothing in the object.
 * @type {(body: string, kind: string, earlier: string[]) => string}
 */
function withAnchors(body, kind, earlier) {
  const aliases = [...body.matchAll(/[\s,[{]\*([\w-]+)/g)];
  if (!aliases.some(([, name]) => earlier.some((part) => part.includes(`&${name}`)))) return body;

  /** @type {(text: string, indent: string) => string} */
  const asItem = (text, indent) => `${indent}-\n${text.replace(/(?<=^|\n)(?=[^\n])/g, `${indent}  `)}${text.endsWith("\n") ? "" : "\n"}`;
  return `<<:\n- kind: ${kind}\n  <<:\n    kind:\n${earlier.map((part) => asItem(part, "    ")).join("")}${asItem(body, "")}`;
}

/**
 * An exported object has a resourceVersion, which the server refuses in a new one.
 * @type {(body: string, metadata: string) => string}
 */
function withoutVersion(body, metadata) {
  const entry = entries(metadata, KEY).find((one) => /^\s*["']?resourceVersion["']?\s*:/.test(content(one)));
  if (!entry) return body;
  const cleared = entry.replace(/(resourceVersion["']?\s*:\s*)["']?\w+["']?/, '$1""');
  return body.replace(metadata, () => metadata.replace(entry, () => cleared));
}

/**
 * The object in `body`, or the items of a list.
 * @param {string} body
 * @param {{apiVersion: string, kind: string, earlier: string[]}} [list] what its items need not repeat: their kind, and parts with anchors
 * @returns {Manifest[]}
 */
function objectsIn(body, list = { apiVersion: "", kind: "", earlier: [] }) {
  const scope = [...list.earlier, body].join("\n");
  const top = fields(body, scope);
  const apiVersion = nameIn(top.get("apiVersion"), scope) || list.apiVersion;
  const kind = nameIn(top.get("kind"), scope) || list.kind;

  if (kind.endsWith("List") && (kind === "List" || top.has("items"))) {
    /** @param {string} part */
    const hasAnchor = (part) => /(^|[\s,[{])&[\w-]+\s/.test(part);
    const earlier = [...list.earlier, ...[...top].filter(([key, value]) => key !== "items" && hasAnchor(value)).map(([, value]) => value)];
    return itemsOf(top.get("items") || "").flatMap((item) => {
      const found = objectsIn(item, { apiVersion, kind: kind.slice(0, -"List".length), earlier });
      if (hasAnchor(item)) earlier.push(item);
      return found;
    });
  }

  const metadata = top.get("metadata") || "";
  const identity = fields(metadata, scope);
  return [{
    apiVersion, kind, namespace: nameIn(identity.get("namespace"), scope), name: nameIn(identity.get("name"), scope),
    body: withAnchors(withoutVersion(body, metadata), kind, list.earlier),
  }];
}

/**
 * The objects in YAML documents or a stream of JSON, in their order. A piece that is no object has no `kind`.
 * @type {(text: string) => Manifest[]}
 */
export function manifestsIn(text) {
  // Files that were joined have a byte order mark each. kubectl ends the last line, which a block scalar then includes.
  const lines = text.replace(/^\uFEFF|\r/gm, "") + (text.endsWith("\n") ? "" : "\n");
  const documents = lines.split(/(?<=^|\n)(?:---|\.\.\.)(?=[\s#])/);
  return documents
    .flatMap((one) => (isFlow(one) ? cutFlow(one).top : [one]))
    .filter((one) => !/^(null|~|%YAML .*)?$/.test(one.replace(/^\s*#.*/gm, "").trim()))
    .flatMap((one) => objectsIn(one));
}

// @ts-check
// Splits lines of YAML into keys, values and comments. It only chooses colours: the server parses the document.

const QUOTED = String.raw`"(?:[^"\\]|\\.)*"|'(?:[^']|'')*'`;
const PREFIX = /^\s*(?:-(?:\s+|$))*/;
const KEY = new RegExp(String.raw`^(${QUOTED}|[^\s#"'[{](?:(?!\s#).)*?):(?=\s|$)`);
const VALUE = new RegExp(String.raw`^(\s*)(${QUOTED}|(?!#)(?:(?!\s#).)*|)`);
const LITERAL = /^(?:true|false|null|~|[-+]?\d[\d_]*(?:\.\d+)?(?:e[-+]?\d+)?)\s*$/i;
const OPENS_BLOCK = /^[|>][-+\d]{0,2}\s*$/;
/** Longer lines are data, such as certificates, and too slow to search. */
const LINE_MAX = 2_000;

/** @typedef {{text: string, kind: "" | "key" | "string" | "literal" | "comment" | "punctuation"}} Token */

/** @type {(value: string) => Token["kind"]} */
function kindOf(value) {
  if (LITERAL.test(value)) return "literal";
  return OPENS_BLOCK.test(value) || /^(?:\{\}|\[\]|---)\s*$/.test(value) ? "punctuation" : "string";
}

/** @param {string} line */
function split(line) {
  const [prefix] = PREFIX.exec(line);
  const key = KEY.exec(line.slice(prefix.length, LINE_MAX))?.[1] ?? "";
  const colon = key && ":";
  const after = line.slice(prefix.length + key.length + colon.length);
  const [, space, value] = after.length > LINE_MAX ? [after, "", after] : VALUE.exec(after);
  return { prefix, key, colon, space, value, rest: after.slice(space.length + value.length) };
}

/**
 * The tokens of the lines from `from` up to `to`. Those of one line add up to its text.
 * @param {string[]} lines
 * @param {number} from
 * @param {number} to
 * @returns {Token[][]}
 */
export function highlight(lines, from, to) {
  /** @type {Token[][]} */
  const all = [];
  // Whatever is indented further than the key of a scalar continues that scalar, even if it looks like YAML.
  let scalarIndent = Infinity;

  lines.slice(0, to).forEach((line, at) => {
    const indent = line.search(/\S/);
    if (indent < 0 || indent > scalarIndent) {
      if (at >= from) all.push([{ text: line, kind: "string" }]);
      return;
    }

    const { prefix, key, colon, space, value, rest } = split(line);
    const isScalar = value && !/^(?:[[{&!]|---)/.test(value);
    scalarIndent = !isScalar ? Infinity : key ? prefix.length : Math.max(indent, prefix.lastIndexOf("-"));
    if (at < from) return;

    /** @type {[string, Token["kind"]][]} */
    const tokens = [[prefix, "punctuation"], [key, "key"], [colon + space, "punctuation"], [value, kindOf(value)],
      [rest, /^\s*#/.test(rest) ? "comment" : ""]];
    all.push(tokens.filter(([text]) => text).map(([text, kind]) => ({ text, kind })));
  });
  return all;
}

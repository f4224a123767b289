// @ts-check
// Carries the user's changes to a text over to a newer version of it, line by line.

import { diff } from "./diff.js";

/** @typedef {{from: number, to: number, lines: string[]}} Edit replaces the lines of the base from `from` up to `to` */

/** @type {(base: string, changed: string) => Edit[]} */
function editsOf(base, changed) {
  const edits = [];
  let at = 0;
  let open = null;
  for (const { sign, text } of diff(base, changed)) {
    if (sign === " ") open = null;
    else if (!open) edits.push((open = { from: at, to: at, lines: [] }));

    if (sign === "+") open.lines.push(text);
    else at += 1;
    if (open) open.to = at;
  }

  // In YAML, neighbouring lines are separate fields: a change to one of them must not claim the others.
  return edits.flatMap((edit) => (edit.lines.length === edit.to - edit.from
    ? edit.lines.map((line, index) => ({ from: edit.from + index, to: edit.from + index + 1, lines: [line] }))
    : [edit]));
}

/** @type {(a: Edit, b: Edit) => boolean} */
const overlap = (a, b) => a.from < b.to && b.from < a.to;
/** @type {(a: Edit, b: Edit) => boolean} */
const isSame = (a, b) => a.from === b.from && a.to === b.to && a.lines.join("\n") === b.lines.join("\n");

/**
 * Where both changed the same lines, `mine` wins and `hasOverlap` is set.
 * @param {{base: string, mine: string, theirs: string}} versions
 * @returns {{text: string, hasOverlap: boolean}}
 */
export function merge({ base, mine, theirs }) {
  const own = editsOf(base, mine);
  const foreign = editsOf(base, theirs).filter((edit) => !own.some((one) => isSame(one, edit)));
  const kept = foreign.filter((edit) => !own.some((one) => overlap(one, edit)));

  const lines = base.split("\n");
  const parts = [];
  let at = 0;
  for (const edit of [...kept, ...own].sort((a, b) => a.from - b.from || a.to - b.to)) {
    parts.push(lines.slice(at, edit.from), edit.lines);
    at = edit.to;
  }
  parts.push(lines.slice(at));

  return { text: parts.flat().join("\n"), hasOverlap: kept.length < foreign.length };
}

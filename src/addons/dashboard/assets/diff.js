// The difference between two texts, line by line.

/** The search needs memory in the square of the changed lines. Beyond this many, all lines between them count as changed. */
const CHANGES_MAX = 1_000;

/** Lines as `{sign: " " | "+" | "-", text}`, by Myers' algorithm. */
export function diff(before, after) {
  const [a, b] = [before.split("\n"), after.split("\n")];
  let start = 0;
  while (start < a.length && start < b.length && a[start] === b[start]) start += 1;
  let end = 0;
  while (end < a.length - start && end < b.length - start && a[a.length - 1 - end] === b[b.length - 1 - end]) end += 1;
  const same = (lines) => lines.map((text) => ({ sign: " ", text }));
  return [...same(a.slice(0, start)), ...middle(a.slice(start, a.length - end), b.slice(start, b.length - end)), ...same(a.slice(a.length - end))];
}

function middle(a, b) {
  const [n, m] = [a.length, b.length];
  const furthest = new Map([[1, 0]]);
  const trace = [];
  for (let depth = 0; depth <= CHANGES_MAX; depth += 1) {
    trace.push(new Map(furthest));
    for (let k = -depth; k <= depth; k += 2) {
      const isDown = k === -depth || (k !== depth && furthest.get(k - 1) < furthest.get(k + 1));
      let x = isDown ? furthest.get(k + 1) : furthest.get(k - 1) + 1;
      while (x < n && x - k < m && a[x] === b[x - k]) x += 1;
      furthest.set(k, x);
      if (x >= n && x - k >= m) return back(trace, a, b);
    }
  }
  return [...a.map((text) => ({ sign: "-", text })), ...b.map((text) => ({ sign: "+", text }))];
}

function back(trace, a, b) {
  const lines = [];
  let [x, y] = [a.length, b.length];
  for (let depth = trace.length - 1; depth >= 0; depth -= 1) {
    const furthest = trace[depth];
    const k = x - y;
    const isDown = k === -depth || (k !== depth && furthest.get(k - 1) < furthest.get(k + 1));
    const [beforeX, beforeK] = [furthest.get(isDown ? k + 1 : k - 1), isDown ? k + 1 : k - 1];
    const beforeY = beforeX - beforeK;
    while (x > beforeX && y > beforeY && x > 0 && y > 0) lines.push({ sign: " ", text: a[(x -= 1, y -= 1, x)] });
    if (depth > 0) lines.push(isDown ? { sign: "+", text: b[y -= 1] } : { sign: "-", text: a[x -= 1] });
  }
  return lines.reverse();
}

/** Changed lines with a few around them; the gaps are `{gap: true}`. */
export function hunks(lines, context = 3) {
  const isNear = lines.map(() => false);
  lines.forEach((line, at) => {
    if (line.sign !== " ") for (let near = Math.max(0, at - context); near <= Math.min(lines.length - 1, at + context); near += 1) isNear[near] = true;
  });
  return lines.flatMap((line, at) => (isNear[at] ? [line] : isNear[at - 1] ? [{ gap: true }] : []));
}

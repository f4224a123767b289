// Colours in logs.

// eslint-disable-next-line no-control-regex
const ESCAPE = /\x1b\[([\d;]*)m|\x1b\[[\d;?]*[A-Za-z]|\x1b\][^\x07]*\x07/g;

/** The parts of a line with the class names of their colours. */
export function spans(line) {
  if (!line.includes("\x1b")) return [{ text: line, className: "" }];
  const parts = [];
  let className = "", from = 0;
  const add = (text) => text && parts.push({ text, className });
  for (const match of line.matchAll(ESCAPE)) {
    add(line.slice(from, match.index));
    from = match.index + match[0].length;
    if (match[1] === undefined) continue;
    for (const code of (match[1] || "0").split(";").map(Number)) {
      if (code === 0) className = "";
      else if (code === 1) className = `${className} bold`.trim();
      else if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) className = `${className.replace(/\bc\d\b/g, "")} c${code % 10}`.trim();
      else if (code === 39) className = className.replace(/\bc\d\b/g, "").trim();
    }
  }
  add(line.slice(from));
  return parts;
}

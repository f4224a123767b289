// A terminal's screen: what programs write becomes rows of characters with colours. Knows nothing of the page.
//
// Understands what shells, editors and pagers use of xterm: cursor movement, scrolling regions, colours, the second
// screen. The rest is read and ignored.

const PLAIN = Object.freeze({ fg: null, bg: null, bold: false, underline: false, inverse: false });
const HISTORY_MAX = 2_000;
const CELL_LENGTH_MAX = 16;
const GRAPHICS = { j: "┘", k: "┐", l: "┌", m: "└", n: "┼", q: "─", t: "├", u: "┤", v: "┴", w: "┬", x: "│", a: "▒", "`": "◆" };
/** Characters that take two cells: East Asian scripts, full-width forms and emoji. */
const WIDE = /[\u1100-\u115f\u2e80-\u303e\u3041-\ua4cf\uac00-\ud7a3\uf900-\ufaff\ufe30-\ufe6f\uff00-\uff60\uffe0-\uffe6\u{20000}-\u{3fffd}\p{Emoji_Presentation}]/u;
/** Those that take none. */
const COMBINING = /[\p{Mn}\p{Me}\u200b-\u200d]/u;

export class Screen {
  constructor(columns, rows, reply = () => {}) {
    Object.assign(this, { columns, rows, reply, history: [], title: "", rest: "" });
    this.reset();
  }

  reset() {
    Object.assign(this, { x: 0, y: 0, style: PLAIN, top: 0, bottom: this.rows - 1, saved: null, main: null, isGraphic: false, hasCursor: true, wrapsNext: false, sendsKeypad: false, bracketsPaste: false });
    this.lines = Array.from({ length: this.rows }, () => this.blank());
  }

  blank() { return Array.from({ length: this.columns }, () => ({ char: " ", style: PLAIN })); }

  resize(columns, rows) {
    const fit = (line, y) => {
      // Programs draw the second screen and the prompt again, but not their earlier output: it stays whole, and scrolls sideways.
      const used = !this.main && y < this.y ? line.findLastIndex((cell) => cell.char !== " ") + 1 : 0;
      return Array.from({ length: Math.max(columns, used) }, (_, x) => line[x] || { char: " ", style: PLAIN });
    };
    this.columns = columns;
    this.lines = this.lines.map(fit);
    while (this.lines.length > rows) {
      if (this.y < this.lines.length - 1) this.lines.pop();
      else this.keep(this.lines.shift());
    }
    while (this.lines.length < rows) this.lines.push(this.blank());
    Object.assign(this, { rows, top: 0, bottom: rows - 1, x: Math.min(this.x, columns - 1), y: Math.min(this.y, rows - 1) });
  }

  keep(line) {
    if (this.main) return;
    this.history.push(line);
    if (this.history.length > HISTORY_MAX) this.history.shift();
  }

  write(text) {
    text = this.rest + text;
    this.rest = "";
    for (let at = 0; at < text.length;) {
      const char = text[at];
      if (char === "\x1b") {
        const length = this.escape(text.slice(at));
        if (!length) {
          // The sequence goes on in what comes next.
          this.rest = text.length - at < 4096 ? text.slice(at) : "";
          return;
        }
        at += length;
      } else if (char < " " || char === "\x7f") {
        this.control(char);
        at += 1;
      } else {
        const whole = String.fromCodePoint(text.codePointAt(at));
        this.put(whole);
        at += whole.length;
      }
    }
  }

  control(char) {
    this.wrapsNext = false;
    if (char === "\r") this.x = 0;
    else if (char === "\n" || char === "\v" || char === "\f") this.down();
    else if (char === "\b") this.x = Math.max(0, this.x - 1);
    else if (char === "\t") this.x = Math.min(this.columns - 1, (this.x & ~7) + 8);
    else if (char === "\x0e") this.isGraphic = true;
    else if (char === "\x0f") this.isGraphic = false;
  }

  /** The second cell of a wide character is empty. */
  put(char) {
    if (char > "~" && COMBINING.test(char)) {
      const cell = this.lines[this.y].slice(0, this.wrapsNext ? this.x + 1 : this.x).findLast((one) => one.char);
      if (cell && cell.char.length < CELL_LENGTH_MAX) cell.char += char;
      return;
    }

    const width = char > "~" && WIDE.test(char) ? 2 : 1;
    if (this.wrapsNext || this.x + width > this.columns) {
      this.x = 0;
      this.down();
    }

    const line = this.lines[this.y];
    const { x, style } = this;
    // Half of a wide character cannot stay.
    if (x > 0 && line[x].char === "") line[x - 1] = { char: " ", style };
    if (line[x + width]?.char === "") line[x + width] = { char: " ", style };
    line[x] = { char: (this.isGraphic && GRAPHICS[char]) || char, style };
    if (width === 2) line[x + 1] = { char: "", style };

    this.wrapsNext = x + width === this.columns;
    this.x = Math.min(x + width, this.columns - 1);
  }

  down() {
    if (this.y === this.bottom) this.scroll(1);
    else if (this.y < this.rows - 1) this.y += 1;
  }

  up() {
    if (this.y === this.top) this.scroll(-1);
    else if (this.y > 0) this.y -= 1;
  }

  scroll(lines, top = this.top) {
    for (let count = Math.min(Math.abs(lines), this.rows); count > 0; count -= 1) {
      const [from, to] = lines > 0 ? [top, this.bottom] : [this.bottom, top];
      const [gone] = this.lines.splice(from, 1);
      if (lines > 0 && from === 0) this.keep(gone);
      this.lines.splice(to, 0, this.blank());
    }
  }

  /** Carries out the sequence that `text` begins with. Returns its length, 0 if it is not complete. */
  escape(text) {
    if (text.length < 2) return 0;
    if (text[1] === "[") {
      // eslint-disable-next-line no-control-regex
      const match = /^\x1b\[([?>=!]?)([\d;:]*)([ -/]*)([@-~])/.exec(text);
      if (!match) return text.length > 64 ? 2 : 0;
      this.sequence(match[1], match[2].split(/[;:]/).map((part) => (part === "" ? undefined : Number(part))), match[4]);
      return match[0].length;
    }
    if (text[1] === "]" || text[1] === "P" || text[1] === "_") {
      // eslint-disable-next-line no-control-regex
      const end = /\x07|\x1b\\/.exec(text.slice(2));
      if (!end) return text.length > 4096 ? 2 : 0;
      const title = /^[02];(.*)$/s.exec(text.slice(2, 2 + end.index));
      if (title) this.title = title[1];
      return 2 + end.index + end[0].length;
    }
    if ("()*+#".includes(text[1])) {
      if (text.length < 3) return 0;
      if (text[1] === "(") this.isGraphic = text[2] === "0";
      return 3;
    }
    const plain = {
      7: () => { this.saved = { x: this.x, y: this.y, style: this.style }; }, 8: () => this.restore(), c: () => this.reset(),
      D: () => this.down(), M: () => this.up(), E: () => { this.x = 0; this.down(); },
    };
    plain[text[1]]?.();
    return 2;
  }

  restore() {
    const { x, y, style } = this.saved || { x: 0, y: 0, style: PLAIN };
    Object.assign(this, { x: Math.min(x, this.columns - 1), y: Math.min(y, this.rows - 1), style, wrapsNext: false });
  }

  move(x, y) {
    this.x = Math.max(0, Math.min(this.columns - 1, x));
    this.y = Math.max(0, Math.min(this.rows - 1, y));
    this.wrapsNext = false;
  }

  sequence(mark, args, end) {
    const n = Math.max(1, args[0] ?? 1);
    if (mark === "?") return end === "h" || end === "l" ? args.forEach((mode) => this.mode(mode, end === "h")) : undefined;
    if (mark) return undefined;
    const line = this.lines[this.y];
    const empty = () => ({ char: " ", style: { ...PLAIN, bg: this.style.bg } });
    const clear = (row, from, to) => {
      for (let at = from; at < to; at += 1) this.lines[row][at] = empty();
      if (to === this.columns) this.lines[row].length = to;
    };
    const todo = {
      A: () => this.move(this.x, this.y - n), B: () => this.move(this.x, this.y + n), C: () => this.move(this.x + n, this.y), D: () => this.move(this.x - n, this.y),
      E: () => this.move(0, this.y + n), F: () => this.move(0, this.y - n), G: () => this.move(n - 1, this.y), d: () => this.move(this.x, n - 1),
      H: () => this.move((args[1] || 1) - 1, n - 1), f: () => this.move((args[1] || 1) - 1, n - 1),
      J: () => {
        const [from, to] = { 0: [this.y + 1, this.rows], 1: [0, this.y] }[args[0] ?? 0] || [0, this.rows];
        for (let row = from; row < to; row += 1) clear(row, 0, this.columns);
        if (!args[0]) clear(this.y, this.x, this.columns);
        if (args[0] === 1) clear(this.y, 0, this.x + 1);
        if (args[0] === 3) this.history = [];
      },
      K: () => clear(this.y, args[0] ? 0 : this.x, args[0] === 1 ? this.x + 1 : this.columns),
      X: () => clear(this.y, this.x, Math.min(this.columns, this.x + n)),
      P: () => { line.splice(this.x, n); while (line.length < this.columns) line.push(empty()); },
      "@": () => { for (let count = 0; count < Math.min(n, this.columns); count += 1) line.splice(this.x, 0, empty()); line.length = this.columns; },
      L: () => this.y <= this.bottom && this.scroll(-n, this.y), M: () => this.y <= this.bottom && this.scroll(n, this.y),
      S: () => this.scroll(n), T: () => this.scroll(-n),
      r: () => { Object.assign(this, { top: n - 1, bottom: Math.min(this.rows, args[1] || this.rows) - 1 }); this.move(0, 0); },
      s: () => { this.saved = { x: this.x, y: this.y, style: this.style }; }, u: () => this.restore(),
      m: () => this.colour(args.map((arg) => arg ?? 0)),
      n: () => args[0] === 6 && this.reply(`\x1b[${this.y + 1};${this.x + 1}R`), c: () => this.reply("\x1b[?1;2c"),
    };
    todo[end]?.();
    return undefined;
  }

  mode(mode, isOn) {
    if (mode === 1) this.sendsKeypad = isOn;
    if (mode === 2004) this.bracketsPaste = isOn;
    if (mode === 25) this.hasCursor = isOn;
    if ((mode === 1049 || mode === 47 || mode === 1047) && isOn !== Boolean(this.main)) {
      if (isOn) {
        this.main = { lines: this.lines, x: this.x, y: this.y, style: this.style };
        this.lines = Array.from({ length: this.rows }, () => this.blank());
      } else {
        const { lines, ...cursor } = this.main;
        this.main = null;
        Object.assign(this, cursor, { lines });
        this.resize(this.columns, this.rows);
      }
      Object.assign(this, { top: 0, bottom: this.rows - 1 });
    }
  }

  colour(codes) {
    let style = { ...this.style };
    for (let at = 0; at < codes.length; at += 1) {
      const code = codes[at];
      if (code === 0) style = { ...PLAIN };
      else if (code === 1) style.bold = true;
      else if (code === 4) style.underline = true;
      else if (code === 7) style.inverse = true;
      else if (code === 22) style.bold = false;
      else if (code === 24) style.underline = false;
      else if (code === 27) style.inverse = false;
      else if (code === 38 || code === 48) {
        const isIndexed = codes[at + 1] === 5;
        style[code === 38 ? "fg" : "bg"] = isIndexed ? indexed(codes[at + 2]) : `rgb(${codes.slice(at + 2, at + 5).join(" ")})`;
        at += isIndexed ? 2 : 4;
      } else if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) style.fg = (code % 10) + (code >= 90 ? 8 : 0);
      else if ((code >= 40 && code <= 47) || (code >= 100 && code <= 107)) style.bg = (code % 10) + (code >= 100 ? 8 : 0);
      else if (code === 39) style.fg = null;
      else if (code === 49) style.bg = null;
    }
    this.style = Object.freeze(style);
  }
}

/** One of 256 colours: the first sixteen are the theme's. */
function indexed(index) {
  if (index < 16) return index;
  if (index >= 232) return `rgb(${Array(3).fill(8 + (index - 232) * 10).join(" ")})`;
  const part = (by) => [0, 95, 135, 175, 215, 255][Math.floor((index - 16) / by) % 6];
  return `rgb(${part(36)} ${part(6)} ${part(1)})`;
}

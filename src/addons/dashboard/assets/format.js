// Times, quantities and numbers for people.

/** "42s", "5m", "3h", "12d": as kubectl prints ages. */
export function age(time, now = Date.now()) {
  if (!time) return "";
  const seconds = Math.max(0, Math.floor((now - Date.parse(time)) / 1000));
  if (seconds < 120) return `${seconds}s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)}m`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)}h`;
  return `${Math.floor(seconds / 86400)}d`;
}

export const timeOfEvent = (event) => event.series?.lastObservedTime || event.lastTimestamp || event.eventTime || event.metadata.creationTimestamp;

const FACTORS = {
  n: 1e-9, u: 1e-6, m: 1e-3, "": 1, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15, E: 1e18,
  Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40, Pi: 2 ** 50, Ei: 2 ** 60,
};

/** The number that a Kubernetes quantity stands for. */
export function quantity(text) {
  const match = /^([+-]?[\d.]+(?:e[+-]?\d+)?)([a-zA-Z]*)$/.exec(String(text ?? ""));
  return match ? Number(match[1]) * (FACTORS[match[2]] ?? 1) : 0;
}

function scaled(value, step, units) {
  let at = 0;
  while (Math.abs(value) >= step * 0.995 && at < units.length - 1) {
    value /= step;
    at += 1;
  }
  return `${value >= 100 || Number.isInteger(value) ? Math.round(value) : Number(value.toPrecision(2))} ${units[at]}`.trim();
}

export const bytes = (value) => scaled(value, 1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]);
export const rate = (value) => `${scaled(value, 1000, ["B", "kB", "MB", "GB"])}/s`;
export const cores = (value) => (value < 1 ? `${Math.round(value * 1000)}m` : String(Number(value.toPrecision(value < 10 ? 2 : 3))));
export const percent = (part, whole) => (whole > 0 ? `${Math.round((100 * part) / whole)} %` : "–");
export const count = (number, noun, plural = `${noun}s`) => `${number.toLocaleString("en")} ${number === 1 ? noun : plural}`;

// Created on first use: loading the locale data would delay the first paint.
let clockFormat;
export const clock = (time) => (clockFormat ||= new Intl.DateTimeFormat([], { hour: "2-digit", minute: "2-digit", hourCycle: "h23" })).format(time);

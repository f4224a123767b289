// An object as YAML. Before a change is written, the server says what it would become.
//
// What the user typed is only lost when they discard it: it is kept as a draft, and carried over when the object changes.

import { h } from "./dom.js";
import { request, warningsOf } from "./api.js";
import { button, message } from "./parts.js";
import { codeField } from "./code.js";
import { ask } from "./dialog.js";
import { diff, hunks } from "./diff.js";
import { drafts } from "./drafts.js";
import { merge } from "./merge.js";

const YAML = "application/yaml";
const ATTEMPTS_MAX = 4;
const VERSION = /^ +resourceVersion: .*$/m;

const APPLIED = { level: "good", text: "Applied." };
const MERGED = { level: "busy", text: "The object has changed in the meantime. Your changes were carried over to the new version." };
const OVERLAPS = {
  level: "busy",
  text: "The object has changed in the meantime, also in lines that you edited. Applying replaces those changes with yours.",
};

/** Who set which field is the server's to know. */
const withoutManagers = (yaml) => yaml.replace(/^ {2}managedFields:\n(?:(?: {2}- | {4,}).*\n)*/m, "");
const withoutVolatile = (yaml) => yaml.replace(metadataOf(yaml), (block) => block.replace(/^ {2}(?:resourceVersion|generation): .*\n/gm, ""));
const withoutStatus = (yaml) => yaml.replace(/^status:.*\n(?:(?: .*)?\n)*/m, "");
const metadataOf = (yaml) => /^metadata:.*\n(?:(?:[ #].*)?\n)*/m.exec(yaml)?.[0] ?? "";

/**
 * @param {string} path the object's
 * @param {() => void} update
 */
export function editor(path, update) {
  const state = { stored: null, text: null, ...drafts.get(path), preview: null, warnings: [], notice: null, error: null, isBusy: false };
  const field = codeField({ text: state.text ?? "", onChange: (text) => change({ text, notice: null }) });

  function change(changes) {
    Object.assign(state, changes);
    const { stored, text } = state;
    if (text === stored) drafts.delete(path);
    else drafts.set(path, { stored, text });
    update();
  }

  function replace(stored, text) {
    field.set(text);
    change({ stored, text, preview: null });
  }

  const read = async () => withoutManagers(await request(path, { accept: YAML }));

  async function load() {
    const before = state.text;
    try {
      const stored = await read();
      // The user may have begun to type.
      if (state.text === before) replace(stored, stored);
      change({ error: null, notice: null, warnings: [] });
    } catch (error) {
      change({ error });
    }
  }

  /** Carries the user's changes over to the stored version. Returns what they must know before it is written, if anything. */
  async function rebase() {
    const theirs = await read();
    const { stored: base, text: mine } = state;
    const { text, hasOverlap } = merge({ base, mine, theirs });

    // The user's lines win, but an outdated version among them would conflict forever.
    const version = VERSION.exec(metadataOf(theirs))?.[0].trim();
    const renew = (block) => block.replace(VERSION, (line) => line.replace(/\S.*/, version));
    replace(theirs, text.replace(metadataOf(text), renew));

    // Controllers write the status all the time.
    const essence = (yaml) => withoutStatus(withoutVolatile(yaml));
    if (essence(base) === essence(theirs)) return null;
    return hasOverlap ? OVERLAPS : MERGED;
  }

  async function put(isDryRun) {
    const query = `fieldManager=skiff-ui&fieldValidation=Strict${isDryRun ? "&dryRun=All" : ""}`;
    const response = await request(`${path}?${query}`, { method: "PUT", type: YAML, accept: YAML, body: state.text, raw: true });
    const result = withoutManagers(await response.text());

    change({ warnings: warningsOf(response) });
    if (isDryRun) return change({ preview: result });
    replace(result, result);
    return change({ notice: APPLIED });
  }

  async function putOrRebase(isDryRun, attempt = 1) {
    try {
      await put(isDryRun);
    } catch (error) {
      if (error.code !== 409 || attempt === ATTEMPTS_MAX) throw error;
      const notice = await rebase();
      if (notice && state.notice !== OVERLAPS) change({ notice });
      // What somebody else has changed is reviewed before anything is written.
      await putOrRebase(isDryRun || Boolean(notice), attempt + 1);
    }
  }

  async function write(isDryRun) {
    change({ isBusy: true, error: null, notice: null });
    await putOrRebase(isDryRun).catch((error) => change({ error, preview: null }));
    change({ isBusy: false });
  }

  const discard = () => ask({ title: "Discard your changes?", action: "Discard", danger: true, run: load });

  function changes() {
    const lines = hunks(diff(withoutVolatile(state.stored), withoutVolatile(state.preview)));
    if (!lines.length) return h("p", { className: "quiet" }, "This changes nothing.");
    return h("pre", { className: "diff", tabindex: 0 }, lines.map((line) => (line.gap ? h("span", { className: "gap" }, "⋯\n")
      : h("span", { className: { "+": "added", "-": "removed" }[line.sign] || "" }, `${line.sign} ${line.text}\n`))));
  }

  function toolbar(mayWrite) {
    const isEdited = state.text !== state.stored;
    const primary = (label, isDryRun) =>
      h("button", { type: "button", className: "primary", disabled: state.isBusy || !isEdited, onclick: () => write(isDryRun) }, label);

    if (state.preview !== null) {
      return [h("strong", null, "What will change"), button("Edit", () => change({ preview: null })), primary("Apply", false)];
    }
    return [
      h("span", { className: "quiet" }, !mayWrite ? "You may not change this object." : isEdited && "Not applied"),
      isEdited ? button("Discard", discard) : button("Reload", load),
      mayWrite && primary("Review change", true),
    ];
  }

  /** The object may have changed while another tab was shown. */
  function mount() {
    if (state.text === state.stored && !state.isBusy) load();
  }

  return {
    render: (mayWrite) => {
      // An answer replaces the text, so nothing may be typed while one is due.
      field.setReadOnly(state.isBusy || !mayWrite);
      return h("div", { className: "editor", mount },
        h("div", { className: "toolbar", key: "toolbar" }, toolbar(mayWrite)),
        h("div", { key: "notices" },
          message(state.error),
          state.warnings.map((text) => h("p", { className: "notice busy" }, text)),
          state.notice && h("p", { className: `notice ${state.notice.level}`, role: "status" }, state.notice.text)),
        state.preview !== null && changes(),
        state.text === null ? !state.error && h("p", { className: "quiet" }, "Loading …")
          : h("div", { key: "field", hidden: state.preview !== null }, field.render()));
    },
  };
}

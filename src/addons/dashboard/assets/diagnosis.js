// @ts-check
// The server's diagnosis: what is failing, why, and the remedy.

import { h } from "./dom.js";
import { request } from "./api.js";
import { BAD } from "./health.js";
import { resourceIn } from "./kinds.js";
import { badge, linkTo, shortName, withCommands } from "./parts.js";

const EVERY_MS = 10_000;

/**
 * Keeps `found` or `error` current until `stop`. An answer that cannot be renewed is dropped: it could call a broken cluster well.
 * @type {(query: ui.Strings, update: () => void) => {found: ui.Diagnosis | null, error: Error | null, stop: () => void}}
 */
export function followDiagnosis(query, update) {
  const abort = new AbortController();
  const { signal } = abort;
  const timer = setInterval(read, EVERY_MS);
  /** @type {ReturnType<typeof followDiagnosis>} */
  const state = { found: null, error: null, stop };
  let isAsking = false;

  function stop() {
    abort.abort();
    clearInterval(timer);
  }

  /** @type {(found: ui.Diagnosis | null, error: Error | null) => void} */
  function show(found, error) {
    Object.assign(state, { found, error });
    update();
  }

  async function read() {
    if (document.hidden) return show(null, null);
    if (isAsking) return show(null, new Error("The server has not answered."));

    isAsking = true;
    try {
      show(await request(`/v1-skiff/diagnosis?${new URLSearchParams(query)}`, { signal }), null);
    } catch (error) {
      // The server knows which kinds it can explain, and refuses the others.
      if (error.code === 400) stop();
      show(null, error);
    }
    isAsking = false;
  }

  document.addEventListener("visibilitychange", () => document.hidden || read(), { signal });
  read();
  return state;
}

/** @type {(resources: Map<string, ui.Resource>, problems: ui.Diagnosis["problems"]) => ui.View} */
export function problemList(resources, problems) {
  /** @param {typeof problems[0]["chain"][0]} one */
  const link = (one) => {
    const resource = resourceIn(resources, one);
    return h("p", null, h("a", { href: resource && linkTo(resource, one.namespace, one.name) }, shortName(`${one.kind} ${one.name}`)), `: ${one.message}`);
  };
  return h("ul", { className: "rows problems" }, problems.map(({ reason, chain, remedy }) => h("li", null,
    badge({ level: BAD, word: reason }), h("small", { className: "quiet" }, chain[0].namespace),
    h("div", { className: "grow" }, chain.map(link), h("p", { className: "quiet" }, withCommands(remedy))))));
}

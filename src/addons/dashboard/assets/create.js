// Creates objects from pasted YAML or JSON.

import { pathOf, request, warningsOf } from "./api.js";
import { codeField } from "./code.js";
import { ask, named } from "./dialog.js";
import { drafts } from "./drafts.js";
import { rediscover, resourceOf } from "./kinds.js";
import { manifestsIn } from "./manifests.js";
import { linkTo } from "./parts.js";
import { settings } from "./settings.js";

const DRAFT = "create";
const DEFINITION_POLL_MS = 250;
const DEFINITION_TIMEOUT_MS = 10_000;

/** Asks for the version itself: `discover` has only preferred versions, and only what can be listed. */
async function resourceFor({ apiVersion, kind }, deadline, signal) {
  if (!kind || !/^(\w[\w.-]*\/)?\w[\w-]*$/.test(apiVersion)) throw new Error("expected an object with apiVersion and kind");
  const [version, group = ""] = apiVersion.split("/").reverse();

  for (;;) {
    const { resources } = await request(`/${group ? "apis" : "api"}/${apiVersion}`, { signal }).catch((error) => (error.code === 404 ? {} : Promise.reject(error)));
    const found = resources?.find((one) => one.kind === kind && !one.name.includes("/"));
    if (found) return { group, version, plural: found.name, namespaced: found.namespaced };
    if (Date.now() > deadline) throw new Error(`the server has no ${kind} in ${apiVersion}`);
    await new Promise((resolve) => setTimeout(resolve, DEFINITION_POLL_MS));
  }
}

/** Not all JSON is YAML: escaped surrogate pairs are not. */
function typeOf(body) {
  try {
    JSON.parse(body);
    return "application/json";
  } catch {
    return "application/yaml";
  }
}

/** Refuses unknown fields, as kubectl does. Of a repeated key kubectl sends only the last, so that is just a warning. */
async function post(path, body, signal) {
  const send = (validation) => request(`${path}?fieldManager=skiff-ui&fieldValidation=${validation}`, { method: "POST", type: typeOf(body), body, signal, raw: true });
  const response = await send("Strict").catch((error) => {
    const isOnlyRepeated = /already set in map|duplicate field/.test(error.message) && !error.message.includes("unknown field");
    return isOnlyRepeated ? send("Warn") : Promise.reject(error);
  });
  return { object: await response.json(), warnings: warningsOf(response) };
}

/** Like kubectl, goes on after an object that fails. Skips the bodies in `created`, and adds to them. */
async function createAll(manifests, { fallback, created, signal }) {
  // Equal texts with generateName are different objects, so each entry stands for one.
  const earlier = [...created];
  const failures = [];
  const warnings = [];
  let deadline = 0;
  let last;

  for (const [at, manifest] of manifests.entries()) {
    const { body, kind, namespace, name } = manifest;
    const label = kind && name ? `${kind} ${name}` : `Object ${at + 1}`;
    if (earlier.includes(body)) {
      earlier.splice(earlier.indexOf(body), 1);
      continue;
    }

    try {
      const path = pathOf(await resourceFor(manifest, deadline, signal), namespace || fallback);
      const answer = await post(path, body, signal);
      last = answer.object;
      warnings.push(...answer.warnings.map((text) => `${label}: ${text}`));
      created.push(body);
      // Its kind is served only once it is established.
      if (kind === "CustomResourceDefinition") deadline = Date.now() + DEFINITION_TIMEOUT_MS;
    } catch (error) {
      if (signal.aborted) throw error;
      failures.push(`${label}: ${error.message}`);
    }
  }
  return { last, failures, warnings };
}

export function openCreate() {
  const fallback = settings.namespace || "default";
  // After an error, the next attempt skips these.
  const created = [];
  const field = codeField({
    text: drafts.get(DRAFT)?.text,
    onChange: (text) => (text.trim() ? drafts.set(DRAFT, { text }) : drafts.delete(DRAFT)),
    props: { name: "yaml", required: true, autofocus: true, placeholder: "YAML or JSON, with --- between objects" },
  });
  ask({
    title: "Create", text: `Objects without a namespace are created in ${fallback}.`, action: "Create",
    fields: field.render(),
    run: async ({ yaml }, _, signal) => {
      const manifests = manifestsIn(yaml);
      if (!manifests.length) throw new Error("The text has no objects.");
      const { last, failures, warnings } = await createAll(manifests, { fallback, created, signal });

      rediscover();
      const resource = last && await resourceOf(last.apiVersion, last.kind);
      if (resource) location.hash = linkTo(resource, last.metadata.namespace, last.metadata.name);

      if (warnings.length) ask({ title: "Created with warnings", fields: named("The server says:", warnings), action: "OK", run: () => {} });
      if (failures.length && created.length) failures.push("The others were created, and are skipped when you try again.");
      if (failures.length) throw new Error(failures.join("\n"));
      drafts.delete(DRAFT);
    },
  });
}

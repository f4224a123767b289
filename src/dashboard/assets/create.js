// Creates objects from pasted YAML.

import { pathOf, request } from "./api.js";
import { codeField } from "./code.js";
import { ask } from "./dialog.js";
import { drafts } from "./drafts.js";
import { rediscover, resourceOf } from "./kinds.js";
import { linkTo } from "./parts.js";
import { settings } from "./settings.js";

const DRAFT = "create";

/** A top-level scalar. The server parses the document; this only finds where to send it. */
const scalar = (yaml, name) => new RegExp(`^${name}:\\s*["']?([\\w./-]+)`, "m").exec(yaml)?.[1];

function namespaceOf(yaml) {
  const [, flow, block] = /^metadata:(.*)((?:\n(?:[ #].*)?)*)/m.exec(yaml) || [];
  const indent = /\n( +)\w/.exec(block)?.[1];
  return /[{,]\s*namespace:\s*["']?([\w-]+)/.exec(flow)?.[1] || scalar(block, `${indent}namespace`);
}

export function openCreate() {
  const fallback = settings.namespace || "default";
  // After an error, the next attempt skips these.
  const created = new Set();
  const field = codeField({
    text: drafts.get(DRAFT)?.text,
    onChange: (text) => (text.trim() ? drafts.set(DRAFT, { text }) : drafts.delete(DRAFT)),
    props: { name: "yaml", required: true, autofocus: true, placeholder: "YAML, with --- between objects" },
  });
  ask({
    title: "Create", text: `Objects without a namespace are created in ${fallback}.`, action: "Create",
    fields: field.render(),
    run: async ({ yaml }) => {
      const documents = yaml.replace(/^\uFEFF|\r/g, "").split(/^---.*$/m).filter((text) => /^\s*[^#\s]/m.test(text));
      rediscover();
      for (const [at, body] of documents.entries()) {
        if (created.has(body)) continue;
        const [apiVersion, kind] = [scalar(body, "apiVersion"), scalar(body, "kind")];
        const resource = apiVersion && await resourceOf(apiVersion, kind);
        if (!resource) throw new Error(`Object ${at + 1}: ${apiVersion && kind ? `the server has no ${kind} in ${apiVersion}` : "expected lines that start with apiVersion: and kind:"}`);
        const path = pathOf({ ...resource, version: apiVersion.split("/").at(-1) }, namespaceOf(body) || fallback);
        const { metadata } = await request(`${path}?fieldManager=skiff-ui&fieldValidation=Strict`, { method: "POST", type: "application/yaml", body });
        created.add(body);
        location.hash = linkTo(resource, metadata.namespace, metadata.name);
      }
      drafts.delete(DRAFT);
    },
  });
}

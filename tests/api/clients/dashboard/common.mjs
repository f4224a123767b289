// @ts-check
// Objects and screens that several groups of checks use.

export const DESKTOP = { width: 1280, height: 900 };
export const PHONE = { width: 390, height: 700 };

/**
 * No scheduler touches such pods, so their status is the test's to write.
 * @type {(more?: Partial<ui.PodSpec>) => ui.PodSpec}
 */
export const podSpec = (more) => ({ schedulerName: "none", containers: [{ name: "main", image: "app:1" }], ...more });

/** @type {(apiVersion: string, kind: string, name: string, fields?: object) => ui.Item} */
export const object = (apiVersion, kind, name, fields) => ({ apiVersion, kind, metadata: { name }, ...fields });
/** @type {(name: string, labels?: ui.Strings) => ui.Item} */
export const pod = (name, labels) => object("v1", "Pod", name, { metadata: { name, labels }, spec: podSpec() });

/** @type {(name: string, selector?: ui.LabelSelector) => ui.Item} */
export function deployment(name, selector = { matchLabels: { app: name } }) {
  return object("apps/v1", "Deployment", name, { spec: { selector, template: { metadata: { labels: { app: name } }, spec: podSpec() } } });
}

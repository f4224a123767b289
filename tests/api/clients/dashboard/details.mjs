// @ts-check
// What the page of an object shows and links to, and the actions of a row.

import assert from "node:assert/strict";
import { until } from "../browser.mjs";
import { DESKTOP, PHONE, deployment, object, pod, podSpec } from "./common.mjs";

const NETWORKING = "networking.k8s.io/v1";
const RBAC = "rbac.authorization.k8s.io/v1";
const job = { template: { spec: podSpec({ restartPolicy: "Never" }) } };
/** @param {string} app */
const controller = (app) => ({ selector: { matchLabels: { app } }, template: { metadata: { labels: { app } }, spec: podSpec() } });
const storage = { accessModes: ["ReadWriteOnce"], storageClassName: "" };

/**
 * One of each kind that has a description, with as few fields as the server accepts, and a text that its page must show.
 * @type {[resource: string, object: ui.Item, text: string][]}
 */
const SPARSE = [
  ["apps/v1/statefulsets", object("apps/v1", "StatefulSet", "sparse", { spec: controller("set") }), "OrderedReady"],
  ["apps/v1/daemonsets", object("apps/v1", "DaemonSet", "sparse", { spec: controller("daemon") }), "misscheduled"],
  ["apps/v1/replicasets", object("apps/v1", "ReplicaSet", "sparse", { spec: controller("replica") }), "1 desired"],
  ["core/v1/replicationcontrollers", object("v1", "ReplicationController", "sparse", { spec: { template: controller("old").template } }), "app=old"],
  ["batch/v1/jobs", object("batch/v1", "Job", "sparse", { spec: job }), "Backoff limit"],
  ["autoscaling/v2/horizontalpodautoscalers", object("autoscaling/v2", "HorizontalPodAutoscaler", "sparse", {
    spec: { scaleTargetRef: { apiVersion: "apps/v1", kind: "Deployment", name: "none" }, maxReplicas: 3 },
  }), "cpu unknown, target 80 %"],
  ["policy/v1/poddisruptionbudgets", object("policy/v1", "PodDisruptionBudget", "sparse", { spec: {} }), "Allowed disruptions"],
  ["core/v1/services", object("v1", "Service", "sparse", { spec: { ports: [{ port: 80 }] } }), "80/TCP → 80"],
  ["discovery.k8s.io/v1/endpointslices", object("discovery.k8s.io/v1", "EndpointSlice", "sparse", { addressType: "IPv4" }), "IPv4"],
  [`${NETWORKING}/networkpolicies`, object(NETWORKING, "NetworkPolicy", "sparse", { spec: {} }), "Nothing is allowed"],
  ["core/v1/configmaps", object("v1", "ConfigMap", "sparse"), "No pod"],
  ["core/v1/persistentvolumeclaims", object("v1", "PersistentVolumeClaim", "sparse", {
    spec: { ...storage, resources: { requests: { storage: "2Gi" } } },
  }), "2Gi"],
  ["core/v1/resourcequotas", object("v1", "ResourceQuota", "sparse", { spec: { hard: { services: "9" } } }), "of 9"],
  ["core/v1/limitranges", object("v1", "LimitRange", "sparse", { spec: { limits: [] } }), "Limits"],
  ["core/v1/serviceaccounts", object("v1", "ServiceAccount", "sparse"), "By default"],
  [`${RBAC}/roles`, object(RBAC, "Role", "sparse"), "Permissions"],
  [`${RBAC}/rolebindings`, object(RBAC, "RoleBinding", "sparse", { roleRef: { kind: "Role", name: "sparse" } }), "Role sparse"],
  ["coordination.k8s.io/v1/leases", object("coordination.k8s.io/v1", "Lease", "sparse", { spec: { holderIdentity: "me" } }), "Holder Identity"],
];
/** @type {typeof SPARSE} */
const SPARSE_IN_CLUSTER = [
  ["core/v1/nodes", object("v1", "Node", "sparse"), "Allocated resources"],
  ["core/v1/namespaces", object("v1", "Namespace", "sparse"), "Quotas"],
  ["core/v1/persistentvolumes", object("v1", "PersistentVolume", "sparse", {
    spec: { ...storage, capacity: { storage: "1Gi" }, hostPath: { path: "/srv/data" } },
  }), "/srv/data"],
];

/** @param {browser.Tools} tools */
export async function details({ check, own, create, page, at, signIn }) {
  /** @type {(name: string, value: string) => Promise<unknown>} */
  const fact = (name, value) => page.waitForSelector(`dt:text-is('${name}') + dd:has-text('${value}')`);
  /** @param {string} title */
  const card = (title) => page.locator(`.card:has(> h2:text-is('${title}'))`);
  await signIn();

  await check("a selector with matchExpressions shows its pods and no others", async () => {
    const matchExpressions = [{ key: "app", operator: "In", values: ["picky", "other"] }, { key: "canary", operator: "DoesNotExist" }];
    create(pod("canary", { app: "picky", canary: "yes" }), pod("stranger", { app: "stranger" }), deployment("picky", { matchExpressions }));
    await at("#/o/apps/v1/deployments/details/picky");
    await fact("Selector", "app in (picky,other)");
    await card("Pods").locator("td:has-text('picky-')").waitFor();
    assert.equal(await card("Pods").locator("tbody tr").count(), 1);
  });

  await check("a CronJob shows its schedule, its template and its Jobs", async () => {
    create(object("batch/v1", "CronJob", "backup", { spec: { schedule: "0 3 1 1 *", suspend: true, jobTemplate: { spec: job } } }));
    await at("#/o/batch/v1/cronjobs/details/backup");
    await fact("Schedule", "0 3 1 1 *");
    await fact("Last scheduled", "Never");
    await fact("Image", "app:1");

    await page.click("button:text-is('Run now')");
    await page.click("a:text-is('CronJob backup')");
    await card("Jobs").locator("a:has-text('backup-manual-')").waitFor();
  });

  await check("links lead from an Ingress over its Service and pod to a Secret, which is hidden at first", async () => {
    const reader = pod("reader", { app: "reader" });
    reader.spec.containers[0].env = [{ name: "PASSWORD", valueFrom: { secretKeyRef: { name: "login", key: "password" } } }];
    const paths = [{ path: "/", pathType: "Prefix", backend: { service: { name: "front", port: { number: 80 } } } }];
    create(
      reader,
      object("v1", "Service", "front", { spec: { selector: { app: "reader" }, ports: [{ port: 80 }] } }),
      object(NETWORKING, "Ingress", "site", { spec: { rules: [{ host: "example.com", http: { paths } }] } }),
    );
    // `apply` repeats the value in an annotation.
    own(["apply", "-f", "-"], JSON.stringify(object("v1", "Secret", "login", { stringData: { password: "sésame" } })));

    await at(`#/o/${NETWORKING}/ingresses/details/site`);
    for (const link of ["front:80", "reader", "login"]) await page.click(`main a:text-is('${link}')`);
    await fact("Used by", "reader");
    assert.doesNotMatch(await page.content(), /sésame/);
    await page.click("button:text-is('Show')");
    await page.waitForSelector("pre:text-is('sésame')");
  });

  await check("objects with few fields are described, within the width of a phone", async () => {
    await page.setViewportSize(PHONE);
    for (const [namespace, kinds] of Object.entries({ "details": SPARSE, "-": SPARSE_IN_CLUSTER })) {
      create(...kinds.map(([, sparse]) => sparse));
      for (const [resource, , text] of kinds) {
        await at(`#/o/${resource}/${namespace}/sparse`);
        await page.waitForSelector(`main:has(.crumbs a[href$='${resource}']) .card:has-text('${text}')`);
        assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), PHONE.width, resource);
      }
    }
  });

  await check("a name that does not fit keeps its end", async () => {
    const name = `${"long-".repeat(12)}name-x7k2p`;
    create(pod(name));
    await at("#/r/core/v1/pods");
    await page.fill("[aria-label=Filter]", "x7k2p");
    const parts = await page.locator(`td.name [title='${name}']`).evaluate((whole) => [...whole.children].map((part) => ({
      text: part.textContent,
      isWhole: part.scrollWidth <= part.clientWidth && part.getBoundingClientRect().right <= whole.closest("td").getBoundingClientRect().right,
    })));
    assert.deepEqual(parts.map((part) => part.isWhole), [false, true]);
    assert.match(parts[1].text, /x7k2p$/);
  });

  await check("events are listed by their object, the most recent occurrence first", async () => {
    /** @type {(name: string, minutes: number) => ui.Item} */
    const event = (name, minutes) => object("v1", "Event", `${name}.1`, {
      reason: "Repeated", lastTimestamp: new Date(Date.now() - minutes * 60_000).toISOString(), involvedObject: { kind: "Pod", namespace: "details", name },
    });
    create(event("b", 15), event("c", 45), event("a", 30));
    await at("#/r/core/v1/events");
    await page.waitForSelector("h1:has-text('Events')");
    await page.fill("[aria-label=Filter]", "Repeated");
    await page.waitForSelector("h1 small:text-is('3')");
    assert.deepEqual(await page.locator("td.name a").allTextContents(), ["pod/b", "pod/a", "pod/c"]);
  });

  await check("a row's menu scales and deletes without leaving the list", async () => {
    /** @param {string} label */
    const choose = async (label) => {
      await page.click("[aria-label='Actions for picky']");
      await page.click(`[role=menuitem]:text-is('${label}')`);
    };
    await page.setViewportSize(DESKTOP);
    await at("#/r/apps/v1/deployments");

    await choose("Scale");
    await page.fill("dialog input", "0");
    await page.click("dialog [type=submit]");
    await until("no replicas", () => own(["get", "deployment", "picky", "-o", "jsonpath={.spec.replicas}"]) === "0");

    await choose("Delete");
    await page.click("dialog [type=submit]");
    await page.waitForSelector("a:text-is('picky')", { state: "detached" });
    assert.match(page.url(), /deployments$/);
  });
}

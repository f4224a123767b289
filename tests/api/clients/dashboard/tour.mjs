// @ts-check
// A first visit: signing in, lists, search, creating and changing objects.

import { pods, until } from "../browser.mjs";

const MARKUP = "<img src=x onerror=\"document.title='injected'\">";

/** @param {browser.Tools} tools */
export async function tour({ check, kubectl, page, at, url }) {
  kubectl(["apply", "-f", "-"], JSON.stringify({
    apiVersion: "v1", kind: "ConfigMap", metadata: { name: "notes", annotations: { about: MARKUP }, labels: { team: "red" } }, data: { text: MARKUP, "key-1": "one" },
  }));

  await check("a stranger is asked to sign in, and refused with a wrong token", async () => {
    await at("");
    await page.fill("textarea[name=token]", "wrong");
    await page.click("text=Sign in >> nth=-1");
    await page.waitForSelector("text=does not accept this token");
  });
  await check("`skiff ui` signs in with the kubeconfig", async () => {
    await page.goto("about:blank");
    await page.goto(url);
    await page.waitForSelector("h1:has-text('Overview')");
    if (page.url().includes("token")) throw new Error("the token stays in the address");
  });
  await check("a link to a list opens it directly", async () => {
    await page.goto("about:blank");
    await at("#/r/core/v1/namespaces");
    await page.waitForSelector("td:has-text('kube-system')");
  });
  await check("lists are live, and names are text", async () => {
    await at("#/r/core/v1/configmaps");
    await page.waitForSelector("td:has-text('notes')");
    kubectl(["create", "configmap", "later"]);
    await page.waitForSelector("td:has-text('later')");
    await at("#/o/core/v1/configmaps/default/notes");
    await page.waitForSelector("code:has-text('team=red')");
    if ((await page.title()).includes("injected")) throw new Error("markup from the cluster was run");
  });
  await check("a change is shown before it is applied", async () => {
    await at("#/o/core/v1/configmaps/default/notes/yaml");
    const editor = page.locator(".editor textarea");
    await editor.waitFor();
    await editor.fill((await editor.inputValue()).replace("key-1: one", "key-1: two"));
    await page.click("text=Review change");
    await page.waitForSelector(".diff .added:has-text('key-1: two')");
    await page.click("button:text-is('Apply')");
    await page.waitForSelector("text=Applied.");
    const stored = kubectl(["get", "configmap", "notes", "-o", "jsonpath={.data.key-1}"]);
    if (stored !== "two") throw new Error(`stored is ${stored}`);
  });
  await check("a mistake is explained by the server", async () => {
    const editor = page.locator(".editor textarea");
    await editor.fill((await editor.inputValue()).replace("kind: ConfigMap", "kind: ConfigMap\nimmutablee: true"));
    await page.click("text=Review change");
    await page.waitForSelector("[role=alert]:has-text('immutablee')");
  });
  await check("search finds objects", async () => {
    await at("#/");
    await page.waitForSelector("h1:has-text('Overview')");
    await page.keyboard.press("/");
    await page.keyboard.type("later");
    await page.waitForSelector("dialog li:has-text('later')");
    await page.keyboard.press("Enter");
    await page.waitForSelector("h1:has-text('later')");
  });
  await check("a Deployment is created, scaled and rolled back", async () => {
    /** @param {string} path */
    const get = (path) => kubectl(["get", "deployment", "web", "-n", "shop", "-o", `jsonpath={${path}}`]);
    /** @param {string} line */
    const yaml = (line) => kubectl(`create ${line} --dry-run=client -o yaml`.split(" "));
    /** @type {(label: string, text?: string) => Promise<void>} */
    const act = async (label, text) => {
      await page.click(`#app button:text-is('${label}')`);
      if (text) await page.fill("dialog :is(input, textarea)", text);
      await page.click("dialog [type=submit]");
      await page.waitForSelector("dialog", { state: "detached" });
    };
    await act("Create", `${yaml("namespace shop")}\n---\n${yaml("deployment web -n shop --image=web:1")}`);
    await act("Scale", "2");
    await until("two replicas", () => get(".status.replicas") === "2");
    kubectl(["set", "image", "-n", "shop", "deployment/web", "web=web:2"]);
    await page.waitForSelector("dt:text-is('Revision') + dd:text-is('2')");
    await act("Roll back");
    await until("the first image", () => get(".spec.template.spec.containers[0].image") === "web:1");
  });
  await check("a warning links to its object, and a role lists what it allows", async () => {
    kubectl(["create", "role", "reader", "--verb=get", "--resource=deployments", "--resource-name=web"]);
    kubectl(["create", "-f", "-"], JSON.stringify({
      apiVersion: "v1", kind: "Event", metadata: { name: "unused" }, type: "Warning",
      involvedObject: { apiVersion: "rbac.authorization.k8s.io/v1", kind: "Role", namespace: "default", name: "reader" },
    }));
    await at("#/");
    await page.click("a:text-is('Role reader')");
    await page.waitForSelector("td:has-text('deployments.apps named web')");
  });
  await check("a long list scrolls to its end with few rows in the document", async () => {
    kubectl(["create", "-f", "-"], pods(200));
    await at("#/r/core/v1/pods");
    await page.waitForSelector("a:text-is('pod-1')");
    await page.locator(".table").evaluate((table) => { table.scrollTop = table.scrollHeight; });
    await page.waitForSelector("a:text-is('pod-200')");
    if (await page.locator("tr").count() > 100) throw new Error("all rows are in the document");
    await page.fill("[aria-label=Filter]", "pod-42");
    await page.waitForSelector("a:text-is('pod-42')");
  });
  await check("a log search names nodes that do not answer, and mistakes", async () => {
    kubectl(["create", "-f", "-"], JSON.stringify({ apiVersion: "v1", kind: "Node", metadata: { name: "offline" } }));
    await at("#/logs");
    await page.waitForSelector("text=Lines of node offline are missing");
    await page.fill("[name=labelSelector]", "app in (");
    await page.keyboard.press("Enter");
    await page.waitForSelector("[role=alert]:has-text('unable to parse')");
  });
  await check("the next user sees only their own namespace", async () => {
    kubectl(["create", "rolebinding", "view", "-n", "shop", "--clusterrole=view", "--serviceaccount=shop:default"]);
    await at("#/r/core/v1/pods");
    await page.click(".account summary");
    await page.click("text=Sign out");
    await page.fill("textarea[name=token]", kubectl(["create", "token", "default", "-n", "shop"]));
    await page.click("text=Sign in >> nth=-1");
    await page.waitForSelector("td.name:has-text('web-')");
    if (await page.locator("td.name:has-text('pod-')").count()) throw new Error("the administrator's pods are shown");
  });
}

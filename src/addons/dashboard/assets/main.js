// The frame around the views: signing in, the menu, the choice of a namespace, and which view the address names.

import { h, render } from "./dom.js";
import { ANYTHING, homeOf, rightsIn } from "./access.js";
import { request, session } from "./api.js";
import { keepDraftsOf } from "./drafts.js";
import { closeAll, objects } from "./live.js";
import { MENU, NAMESPACE, discover, keyOf, rediscover } from "./kinds.js";
import { button, linkToAll, message, namesOf } from "./parts.js";
import { settings } from "./settings.js";
import { signIn } from "./signin.js";
import { overview } from "./overview.js";

const root = document.getElementById("app");
const shell = { user: null, resources: new Map(), may: ANYTHING, error: null, isMenuOpen: false, view: null, address: "" };

const DEFERRED_MS = 1_000;
let loading;
/** The exports of the modules that the overview does not need. They load on first use, or soon after it is shown. */
function deferred() {
  loading ||= Promise.all([import("./create.js"), import("./detail.js"), import("./list.js"), import("./logsearch.js"), import("./search.js"), import("./status.js"), import("./topology.js")]);
  return loading.then((modules) => Object.assign({}, ...modules), (error) => {
    shell.error = new Error("A part of the dashboard could not be loaded. Reload the page.");
    update();
    throw error;
  });
}
const openSearch = async () => (await deferred()).openSearch(shell.resources);
const openCreate = async () => (await deferred()).openCreate();

/**
 * Addresses and their views; all others show the overview. A view is `{title, render(), stop?(), goTo?(hash)}`; it calls
 * `update` when it has changed. `goTo` tells whether the view has taken the new address itself.
 */
const ROUTES = [
  [/^#\/status$/, ({ status }) => status(update)],
  [/^#\/topology$/, ({ topology }) => topology(update)],
  [/^#\/logs(?:\?|$)/, ({ logSearch }) => logSearch(update)],
  [/^#\/r\/([^/]+)\/([^/]+)\/([^/]+)$/, ({ list }, [group, version, plural]) => list(resourceAt(group, version, plural), update)],
  [/^#\/o\/([^/]+)\/([^/]+)\/([^/]+)\/([^/]+)\/([^/]+)(?:\/(\w+))?$/, ({ detail }, [group, version, plural, namespace, name, tab]) =>
    detail({ resources: shell.resources, resource: resourceAt(group, version, plural), namespace: namespace === "-" ? "" : namespace, name, tab }, update)],
];

function resourceAt(group, version, plural) {
  const name = group === "core" ? "" : group;
  return shell.resources.get(keyOf({ group: name, plural })) || { group: name, version, plural, kind: plural, namespaced: true, verbs: [], subresources: [] };
}

let isDue = false;
function update() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    render(root, page());
  });
}

function page() {
  if (!shell.user) return signIn({ error: shell.error, onToken: enter });
  const title = shell.view?.title || "";
  document.title = title ? `${title} – skiff` : "skiff";
  return h("div", { className: `shell ${shell.isMenuOpen ? "menu-open" : ""}` },
    h("header", { className: "bar" },
      button("☰", () => { shell.isMenuOpen = !shell.isMenuOpen; update(); }, "menu-button"),
      h("a", { href: "#/", className: "brand" }, h("img", { src: "icon.svg", alt: "", width: 24, height: 24 }), "skiff"),
      namespaces(),
      h("button", { type: "button", className: "search-button", onclick: openSearch }, "Search", h("kbd", null, "/")),
      button("Create", openCreate),
      h("button", { type: "button", className: "theme-button", title: "Switch the theme", onclick: switchTheme }),
      h("details", { className: "account" }, h("summary", null, shell.user.username), h("div", null,
        h("p", { className: "quiet" }, (shell.user.groups || []).join(", ")), button("Sign out", () => { keepDraftsOf(null); leave(); })))),
    h("nav", { onclick: (event) => { shell.isMenuOpen &&= !event.target.href; update(); } }, menu()),
    h("main", { key: shell.address }, message(shell.error), shell.view?.render()));
}

function menu() {
  // The page of an object belongs to its list.
  const here = location.hash.split("?")[0].replace(/^#\/o\//, "#/r/").split("/").slice(0, 5).join("/") || "#/";
  const entry = (href, label) => h("a", { key: href, href, className: href === here ? "here" : "" }, label);
  const known = new Set(MENU.flatMap(([, resources]) => resources.map(keyOf)));
  // A role in a namespace may name resources of the cluster, such as namespaces, to no effect.
  const isListed = (one) => shell.may("list", one) && (one !== NAMESPACE || objects(NAMESPACE).error?.code !== 403);
  const others = [...shell.resources.values()].filter((one) => !known.has(keyOf(one)) && one.verbs.includes("watch") && isListed(one));
  const isCustom = (one) => one.group.includes(".") && !one.group.endsWith(".k8s.io");
  const folder = (heading, resources) => resources.length > 0 && h("details", { key: heading }, h("summary", null, heading),
    resources.sort((a, b) => (a.kind < b.kind ? -1 : 1)).map((one) => entry(linkToAll(one), namesOf(one))));
  return [
    entry("#/", "Overview"),
    entry("#/status", "Status"),
    entry("#/topology", "Topology"),
    entry("#/logs", "Logs"),
    MENU.map(([heading, resources]) => {
      const served = resources.filter((one) => shell.resources.has(keyOf(one)) && isListed(one));
      return served.length > 0 && h("section", { key: heading }, h("h3", null, heading), served.map((one) => entry(linkToAll(one), namesOf(one))));
    }),
    folder("Custom resources", others.filter(isCustom)),
    folder("Other resources", others.filter((one) => !isCustom(one))),
  ];
}

function chooseNamespace(name) {
  settings.namespace = name.trim();
  // A log search may name a namespace of its own.
  history.replaceState(null, "", location.href.replace(/([?&])namespace=[^&]*&?/, "$1"));
  reviewRights();
  open();
}

/** The menu shows what the user may list in the chosen namespace. */
async function reviewRights() {
  const { namespace } = settings;
  const { user } = shell;
  const may = namespace ? await rightsIn(namespace) : ANYTHING;
  if (namespace !== settings.namespace || user !== shell.user) return;
  shell.may = may;
  update();
}

/** A user who may not list namespaces types the name. */
function namespaces() {
  const props = { className: "namespace", "aria-label": "Namespace", onchange: (event) => chooseNamespace(event.target.value) };
  if (objects(NAMESPACE).error?.code === 403) return h("input", { ...props, placeholder: "Your namespace", mount: (input) => { input.value = settings.namespace; } });
  const names = objects(NAMESPACE).all.map((one) => one.metadata.name).sort();
  if (settings.namespace && !names.includes(settings.namespace)) names.push(settings.namespace);
  return h("select", { ...props, value: settings.namespace }, h("option", { value: "" }, "All namespaces"), names.map((name) => h("option", { key: name, value: name, selected: name === settings.namespace }, name)));
}

function switchTheme() {
  settings.theme = settings.theme === "dark" ? "light" : "dark";
  update();
}

/** Shows the view that the address names. */
async function open() {
  const { hash } = location;
  if (shell.view?.goTo?.(hash)) return update();

  const [pattern, make] = ROUTES.find((route) => route[0].test(hash)) || [];
  const views = make && await deferred();
  // Creating objects renews the discovery, for they may define resources.
  const resources = await discover().catch(() => shell.resources);
  if (hash !== location.hash || !shell.user) return;

  shell.resources = resources;
  shell.view?.stop?.();
  shell.address = `${hash} ${settings.namespace}`;
  shell.view = make ? make(views, pattern.exec(hash).slice(1).map((step) => step && decodeURIComponent(step))) : overview(shell.resources, update);
  window.scrollTo(0, 0);
  update();
}

/** Signs in with a token, or with what the session has. Throws what the server says. */
async function enter(token) {
  if (token !== undefined) session.token = token;
  const review = { apiVersion: "authentication.k8s.io/v1", kind: "SelfSubjectReview" };
  discover().catch(() => {}); // in parallel
  const { status } = await request("/apis/authentication.k8s.io/v1/selfsubjectreviews", { method: "POST", body: review });
  if (status.userInfo.username === "system:anonymous") throw new Error("Sign in with a token.");
  const { username } = status.userInfo;
  if (token !== undefined) settings.namespace = await homeOf(username, settings.namespace);
  keepDraftsOf(username);

  Object.assign(shell, { resources: await discover(), user: status.userInfo, may: ANYTHING, error: null });
  reviewRights();
  unsubscribe ||= objects(NAMESPACE).subscribe(update);
  open();
}

let unsubscribe;
function leave(error = null) {
  session.token = "";
  shell.view?.stop?.();
  Object.assign(shell, { user: null, view: null, error });
  unsubscribe?.();
  unsubscribe = undefined;
  closeAll();
  rediscover();
  update();
}

session.onEnd = () => shell.user && leave(new Error("The session has ended. Sign in again."));
addEventListener("resize", update);
addEventListener("hashchange", () => shell.user && open());
addEventListener("keydown", (event) => {
  const isTyping = /^(INPUT|TEXTAREA|SELECT)$/.test(event.target.tagName) || event.target.closest?.(".console, dialog");
  const isSearch = (event.key === "/" && !isTyping) || (event.key === "k" && (event.ctrlKey || event.metaKey));
  if (!isSearch || !shell.user || event.defaultPrevented) return;
  event.preventDefault();
  openSearch();
});

settings.apply();
setTimeout(deferred, DEFERRED_MS);
// `skiff ui` hands over its token in the part of the address that browsers do not send.
const handed = /^#token=([\w.~-]+)$/.exec(location.hash);
if (handed) history.replaceState(null, "", `${location.pathname}#/`);
enter(handed?.[1]).catch((error) => {
  session.token = "";
  shell.error = handed ? error : null;
  update();
});

// Objects of the cluster, kept current by watches and shared by all views that show them.

import { request, watch, pathOf, ApiError } from "./api.js";

const PAGE = 500;
const IDLE_MS = 30_000;
const PAUSE_MS = 1_000;
const PAUSE_MAX_MS = 30_000;
const TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

const collections = new Map();

/** The live objects of `resource` in `namespace` (all of them if empty). Call `subscribe` to use them. */
export function objects(resource, namespace = "", selectors = {}) {
  const path = pathOf(resource, namespace);
  return shared(`${path}?${new URLSearchParams(selectors)}`, () => new Collection(path, "application/json", selectors));
}

/** The same as rows, in the columns that kubectl would print. */
export function table(resource, namespace = "") {
  return shared(`table ${pathOf(resource, namespace)}`, () => new Collection(pathOf(resource, namespace), TABLE));
}

/** Forgets all objects, so that the next user does not see them. */
export const closeAll = () => collections.forEach((collection) => collection.close());

function shared(key, make) {
  if (!collections.has(key)) collections.set(key, Object.assign(make(), { key }));
  return collections.get(key);
}

class Collection {
  constructor(path, accept, selectors) {
    this.path = path;
    this.accept = accept;
    this.selectors = selectors;
    this.items = new Map();
    this.columns = [];
    this.error = null;
    this.isLoaded = false;
    this.listeners = new Set();
  }

  /** Calls `listener` after each change. Returns what ends it. */
  subscribe(listener) {
    clearTimeout(this.idle);
    this.listeners.add(listener);
    if (!this.stop) this.run();
    return () => {
      this.listeners.delete(listener);
      if (this.listeners.size === 0) this.idle = setTimeout(() => this.close(), IDLE_MS);
    };
  }

  close() {
    clearTimeout(this.idle);
    this.stop?.abort();
    this.stop = null;
    collections.delete(this.key);
  }

  get all() { return [...this.items.values()]; }

  changed() {
    for (const listener of [...this.listeners]) listener();
  }

  async run() {
    const { signal } = (this.stop = new AbortController());
    let pause = PAUSE_MS;
    while (!signal.aborted) {
      try {
        let revision = await this.list(signal);
        pause = PAUSE_MS;
        while (!signal.aborted) revision = await this.follow(revision, signal);
      } catch (error) {
        if (signal.aborted) return;
        if (!(error instanceof ApiError && error.code === 410)) {
          this.error = error;
          this.changed();
        }
        if (error.code === 401 || error.code === 403 || error.code === 404) pause = PAUSE_MAX_MS;
        await new Promise((resolve) => setTimeout(resolve, pause));
        pause = Math.min(pause * 2, PAUSE_MAX_MS);
      }
    }
  }

  async list(signal) {
    const items = new Map();
    let next = "";
    let page;
    do {
      const query = new URLSearchParams({ ...this.selectors, limit: PAGE, includeObject: "Metadata" });
      if (next) query.set("continue", next);
      page = await request(`${this.path}?${query}`, { accept: this.accept, signal });
      this.put(page, items);
      next = page.metadata.continue;
      if (next && !this.isLoaded) {
        this.items = items;
        this.changed();
      }
    } while (next);
    Object.assign(this, { items, isLoaded: true, error: null });
    this.changed();
    return page.metadata.resourceVersion;
  }

  put(page, items) {
    if (page.columnDefinitions?.length) this.columns = page.columnDefinitions;
    for (const item of page.items || page.rows || []) items.set(idOf(item), item);
  }

  async follow(revision, signal) {
    const query = new URLSearchParams({
      ...this.selectors, watch: 1, resourceVersion: revision, allowWatchBookmarks: true, includeObject: "Metadata", timeoutSeconds: 290,
    });
    const onEvent = ({ type, object }) => {
      if (type === "ERROR") throw new ApiError(object.code, object.message, object.reason);
      const rows = object.kind === "Table" ? object.rows || [] : [object];
      for (const item of rows) {
        revision = (item.object || item).metadata.resourceVersion;
        if (type === "BOOKMARK") continue;
        type === "DELETED" ? this.items.delete(idOf(item)) : this.items.set(idOf(item), item);
      }
      if (type !== "BOOKMARK") this.changed();
    };
    await watch(`${this.path}?${query}`, { accept: this.accept, signal, onEvent });
    return revision;
  }
}

const idOf = (item) => {
  const { namespace, name } = (item.object || item).metadata;
  return `${namespace || ""}/${name}`;
};

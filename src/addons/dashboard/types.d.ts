// The types that the scripts in assets/ name in their comments, as `ui.Pod`. Only the linter reads this file.

export as namespace ui;

export * from "kubernetes-types/apps/v1";
export * from "kubernetes-types/autoscaling/v2";
export * from "kubernetes-types/batch/v1";
export * from "kubernetes-types/core/v1";
export type { EndpointSlice } from "kubernetes-types/discovery/v1";
export * from "kubernetes-types/meta/v1";
export * from "kubernetes-types/networking/v1";
export * from "kubernetes-types/policy/v1";
export * from "kubernetes-types/rbac/v1";

import type { ObjectMeta } from "kubernetes-types/meta/v1";

declare module "kubernetes-types/core/v1" {
  /** Newer than the package. */
  interface PodSpec {
    resources?: ResourceRequirements;
  }
}

/** What `h` takes as a child. */
export type View = object | string | number | boolean | null | undefined;
export type Fact = [name: string, value: View];
export type Strings = Record<string, string>;

export interface Resource {
  group: string;
  version: string;
  kind: string;
  plural: string;
  namespaced: boolean;
}

/** An object of any kind. */
export interface Item {
  apiVersion?: string;
  kind?: string;
  metadata?: ObjectMeta;
  spec?: any;
  status?: any;
}

/** An object whose controller may not have written a status yet. */
export type Unreported<T extends Item> = Omit<T, "status"> & { status?: Partial<T["status"]> };

/** Objects that a watch keeps current. */
export interface Live<T> {
  all: T[];
  error: Error | null;
  isLoaded: boolean;
}

/** In cores and bytes. */
export interface Usage {
  cpu: number;
  memory: number;
}

/** What a description may ask of its page. */
export interface Context {
  link(kind: string, name?: string, options?: { group?: string; namespace?: string; label?: View }): View;
  /** By default of this namespace. */
  list(resource: Resource, selectors?: Strings, namespace?: string): Live<any>;
  /** Of pods in this namespace. */
  usage(labelSelector: string): Map<string, Usage>;
  /** Of pods in all namespaces. */
  usageOnNodes(): Map<string, Usage>;
  toggle(key: string): { isOn: boolean; flip(): void };
}

export interface Description {
  facts?: Fact[];
  cards?: View;
}
export type Describer<T = any> = (object: T, cx: Context) => Description;

/** The answer of `/v1-skiff/diagnosis`. */
export interface Diagnosis {
  problems: { reason: string; chain: { apiVersion: string; kind: string; namespace: string; name: string; message: string }[]; remedy: string }[];
  more: number;
  starting: boolean;
  notChecked: string[];
  incomplete: boolean;
}

/** What `skiff status -o json` prints. */
export interface Report {
  version: string;
  time: string;
  healthy: boolean;
  machine: { name: string; role: string; dataDir: string; running: boolean };
  api: { url: string; reachable: boolean };
  datastore: string | null;
  servers: { name: string; state: string; role: string; address: string; version: string }[];
  nodes: { total: number; ready: number; items: { name: string; ready: boolean; cordoned: boolean; address: string; version: string }[] } | null;
  snapshots: { directory: string; count: number; last: { name: string; time: string; bytes: number } | null; next: string | null } | null;
  certificates: { name: string; status: string; expires: string | null }[];
  disk: { path: string; capacityBytes: number; availableBytes: number; usedPercent: number } | null;
  problems: { severity: string; reason: string; subject: string; message: string; remedy: string | null }[];
}

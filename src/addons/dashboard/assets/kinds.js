// The resources that the server has, and where the menu shows them.

import { request } from "./api.js";

const core = (kind, plural, namespaced = true) => ({ group: "", version: "v1", kind, plural, namespaced });
const of = (group, kind, plural, namespaced = true, version = "v1") => ({ group, version, kind, plural, namespaced });

export const RBAC = "rbac.authorization.k8s.io";
export const POD = core("Pod", "pods");
export const NODE = core("Node", "nodes", false);
export const SERVICE = core("Service", "services");
export const EVENT = core("Event", "events");
export const NAMESPACE = core("Namespace", "namespaces", false);
export const CLAIM = { ...core("PersistentVolumeClaim", "persistentvolumeclaims"), title: "Volume Claim" };
export const VOLUME = core("PersistentVolume", "persistentvolumes", false);
export const VOLUME_BACKUP = of("volume.skiff.io", "VolumeBackup", "volumebackups");
export const QUOTA = core("ResourceQuota", "resourcequotas");
export const LIMIT_RANGE = core("LimitRange", "limitranges");
export const DEPLOYMENT = of("apps", "Deployment", "deployments");
export const STATEFUL_SET = of("apps", "StatefulSet", "statefulsets");
export const DAEMON_SET = of("apps", "DaemonSet", "daemonsets");
export const REPLICA_SET = of("apps", "ReplicaSet", "replicasets");
export const REVISION = of("apps", "ControllerRevision", "controllerrevisions");
export const JOB = of("batch", "Job", "jobs");
export const CRON_JOB = of("batch", "CronJob", "cronjobs");
export const INGRESS = of("networking.k8s.io", "Ingress", "ingresses");
export const ENDPOINT_SLICE = of("discovery.k8s.io", "EndpointSlice", "endpointslices");
export const HTTP_ROUTE = of("gateway.networking.k8s.io", "HTTPRoute", "httproutes");
export const AUTOSCALER = { ...of("autoscaling", "HorizontalPodAutoscaler", "horizontalpodautoscalers", true, "v2"), title: "Autoscaler" };
export const ROLE_BINDING = of(RBAC, "RoleBinding", "rolebindings");
export const CLUSTER_ROLE_BINDING = of(RBAC, "ClusterRoleBinding", "clusterrolebindings", false);

/** The menu: headings with the resources below them. What the server does not have is left out. */
export const MENU = [
  ["Cluster", [NODE, NAMESPACE, EVENT]],
  ["Workloads", [DEPLOYMENT, STATEFUL_SET, DAEMON_SET, POD, JOB, CRON_JOB, AUTOSCALER]],
  ["Network", [SERVICE, INGRESS, of("gateway.networking.k8s.io", "Gateway", "gateways"), HTTP_ROUTE,
    of("networking.k8s.io", "NetworkPolicy", "networkpolicies")]],
  ["Storage", [CLAIM, VOLUME,
    of("storage.k8s.io", "StorageClass", "storageclasses", false), VOLUME_BACKUP]],
  ["Configuration", [core("ConfigMap", "configmaps"), core("Secret", "secrets")]],
  ["Access", [core("ServiceAccount", "serviceaccounts"), of(RBAC, "Role", "roles"), ROLE_BINDING,
    of(RBAC, "ClusterRole", "clusterroles", false), CLUSTER_ROLE_BINDING]],
];

let discovered;

/** All resources that can be listed, by `group/version/plural`. */
export function discover() {
  discovered ||= load().catch((error) => {
    discovered = undefined;
    throw error;
  });
  return discovered;
}

/** Forgets them, for definitions come and go. */
export const rediscover = () => { discovered = undefined; };

const AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

async function load() {
  const all = new Map();
  const pages = await Promise.all(["/api", "/apis"].map((path) => request(path, { accept: AGGREGATED })));
  for (const group of pages.flatMap((page) => page.items || [])) {
    const { version, resources } = group.versions[0];
    for (const found of resources || []) {
      if (!found.verbs.includes("list")) continue;
      const resource = {
        group: group.metadata.name || "", version, kind: found.responseKind.kind, plural: found.resource,
        namespaced: found.scope === "Namespaced", verbs: found.verbs, shortNames: found.shortNames || [],
        subresources: (found.subresources || []).map((one) => one.subresource),
      };
      all.set(keyOf(resource), resource);
    }
  }
  return all;
}

export const keyOf = ({ group, plural }) => (group ? `${plural}.${group}` : plural);

/** The one of the discovered `resources` that a reference such as an owner's names. */
export function resourceIn(resources, { apiVersion = "v1", kind }) {
  const [group] = apiVersion.includes("/") ? apiVersion.split("/") : [""];
  return [...resources.values()].find((one) => one.group === group && one.kind === kind);
}

export const resourceOf = async (apiVersion, kind) => resourceIn(await discover(), { apiVersion, kind });

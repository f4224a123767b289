//! The reason and the remedy for the messages of the kubelet, the runtime, the scheduler and admission.

/// Words of a message, the reason, and the remedy. In a table, the first row that matches applies.
pub type Row = (&'static str, &'static str, &'static str);

pub const MEMORY: &str = "Raise `resources.limits.memory`, with a unit such as Mi or Gi, or make it use less.";
pub const IMPORTED: &str = "An image that was imported on the node needs `imagePullPolicy: IfNotPresent`.";
const PLAIN_HTTP: &str =
    "Give the registry an `http://` endpoint in `registries.yaml` on the nodes, or serve it with TLS.";
pub const PULL_SECRET: &str = "Check the image's name, and the pod's pull Secret: \
    its server has to be exactly the image's registry, with the port, and its password has to be valid.";
pub const ONE_STRING: &str = "Give the program and each of its arguments an item of their own in `command`.";
pub const CREDENTIALS: &str = "Check the image's name. If it is private, add `imagePullSecrets` to the pod.";
pub const REGISTRY: &str = "Check the registry's name, and that the node reaches it.";
const REGISTRY_NAME: &str =
    "Give the registry a certificate that has this name or address among its subject alternative names.";
const COMMAND: &str = "Correct the container's `command`: the image has no such program, or may not run it.";
pub const EXECUTABLE: &str =
    "Make the container's `command` executable. For a file of a ConfigMap or a Secret, set `defaultMode: 0755`.";
const SPREAD: &str =
    "Relax the pod's anti-affinity, run fewer replicas, or add a node. In a rollout, set `maxUnavailable: 1`.";
const HOST_PORT: &str =
    "Choose another `hostPort`, or run at most one such pod on a node. In a rollout, set `maxUnavailable: 1`.";
const WEBHOOK: &str =
    "Start the webhook's server, or delete its configuration. `skiff status` names that to an administrator.";
const KEY: &str = "Correct the key's name, or add the key.";
const NETWORK: &str = "Check the CNI plugin and the free pod addresses of the pod's node.";

pub const PULLS: &[Row] = &[
    ("policy of Never", "ImageNotPresent", "Import the image on the node, or change `imagePullPolicy`."),
    ("no match for platform", "ImageWrongPlatform", "Use an image that is built for the node's architecture."),
    ("access denied", "ImagePullDenied", CREDENTIALS),
    ("nauthorized", "ImagePullDenied", CREDENTIALS),
    ("403 Forbidden", "ImagePullDenied", CREDENTIALS),
    ("basic auth credentials", "ImagePullDenied", CREDENTIALS),
    ("Too Many Requests", "ImagePullLimited", "Sign in to the registry with `imagePullSecrets`, or use a mirror."),
    // No CA helps a certificate that lacks the registry's name.
    ("IP SANs", "RegistryUntrusted", REGISTRY_NAME),
    ("certificate is valid for", "RegistryUntrusted", REGISTRY_NAME),
    ("relies on legacy Common Name", "RegistryUntrusted", REGISTRY_NAME),
    ("x509", "RegistryUntrusted", "Add the registry's CA to `registries.yaml` on the nodes."),
    ("HTTP response to HTTPS", "RegistryWithoutTls", PLAIN_HTTP),
    ("not look like a TLS", "RegistryWithoutTls", PLAIN_HTTP),
    ("no space left", "ImagePullFailed", "Free space on the node's disk."),
    ("dial tcp", "RegistryUnreachable", REGISTRY),
    ("not found", "ImageNotFound", "Correct the image's name or tag."),
    ("", "ImagePullFailed", "Check the image's name and tag, and that the node reaches its registry."),
];

pub const STARTS: &[Row] = &[
    ("couldn't find key", "KeyMissing", KEY),
    ("references non-existent", "KeyMissing", KEY),
    ("configmap \"", "ConfigMapMissing", "Create the ConfigMap in the pod's namespace, or correct its name."),
    ("secret \"", "SecretMissing", "Create the Secret in the pod's namespace, or correct its name."),
    ("runAsNonRoot", "RunsAsRoot", "Set `securityContext.runAsUser` to a number other than 0."),
    ("MountVolume", "MountFailed", "Correct the volume in the pod, or provide what it needs on the node."),
    (
        "prepare subPath",
        "MountFailed",
        "Check that the volume's path exists on the node, and that no link in it leads outside. The node's log has the cause.",
    ),
    ("Attach", "AttachFailed", "Check the volume's CSI driver, and that no pod on another node uses the volume."),
    ("memory limit too low", "OutOfMemory", MEMORY),
    ("memory limit could be too low", "OutOfMemory", MEMORY),
    ("setup network", "NoPodNetwork", NETWORK),
    ("network is not ready", "NoPodNetwork", NETWORK),
    ("\": permission denied", "CommandNotFound", EXECUTABLE),
    ("executable file", "CommandNotFound", COMMAND),
    ("is not executable", "CommandNotFound", EXECUTABLE),
    ("is not a regular file", "CommandNotFound", COMMAND),
    ("exec: ", "CommandNotFound", COMMAND),
    (
        "error mounting",
        "MountFailed",
        "Check `mountPath`. No volume can be mounted below a file, or inside a ConfigMap or a Secret.",
    ),
    ("", "StartFailed", "Correct what the message names. The kubelet tries again by itself."),
];

pub const SCHEDULING: &[Row] = &[
    ("no nodes available", "NoNodes", "Add a node."),
    ("is being deleted", "ClaimDeleted", "Delete the pods that still use the claim, then create the claim again."),
    ("persistentvolumeclaim \"", "ClaimMissing", "Create the claim in the pod's namespace, or correct `claimName`."),
    (
        "unbound immediate",
        "ClaimUnbound",
        "Give the pod's claim a StorageClass that exists, or create a volume for it.",
    ),
    ("Insufficient memory", "InsufficientMemory", "Lower the pod's memory request, or add a node."),
    ("Insufficient cpu", "InsufficientCpu", "Lower the pod's CPU request, or add a node."),
    ("Insufficient ", "InsufficientResource", "Lower the request, or add a node or device plugin that offers it."),
    ("Too many pods", "TooManyPods", "Run fewer pods, raise `--max-pods`, or add a node."),
    ("free ports", "HostPortTaken", HOST_PORT),
    ("PersistentVolume's node", "VolumeOnOtherNode", "Let the pod run on the node of its volume, or move the volume."),
    (
        "copy of a replicated volume",
        "VolumeOnOtherNode",
        "All pods of a replicated volume run on its owner. End those that are there, as `strategy: Recreate` does, \
         and see `skiff volume list`.",
    ),
    (
        "available persistent volumes",
        "NoVolumeFits",
        "Its claim's class creates no volumes: create a PersistentVolume that fits.",
    ),
    ("pod anti-affinity", "PodAffinity", SPREAD),
    ("pod affinity", "PodAffinity", "Start the pods that it must run beside, or relax its affinity."),
    ("topology spread", "TopologySpread", "Relax `topologySpreadConstraints`, or label the nodes with their keys."),
    ("node affinity/selector", "NoMatchingNode", "Correct the pod's `nodeSelector` or affinity, or label a node."),
    ("untolerated taint", "UntoleratedTaint", "Add a toleration to the pod, or remove the taint or its cause."),
    ("were unschedulable", "NodesCordoned", "Find the node with `skiff kubectl get nodes`, and `uncordon` it."),
    ("", "Unschedulable", "Correct what the message names, or add a node."),
];

pub const CREATIONS: &[Row] = &[
    ("failed calling webhook", "WebhookUnavailable", WEBHOOK),
    ("denied the request", "AdmissionDenied", "Change the pod template as the message asks."),
    ("exceeded quota", "QuotaExceeded", "Lower requests or replicas, or raise the ResourceQuota."),
    ("must specify", "QuotaNeedsResources", "Set the requests and limits that the ResourceQuota counts."),
    ("violates PodSecurity", "PodSecurity", "Change the pod template as the message asks, or the namespace's level."),
    ("service account", "ServiceAccountMissing", "Create the ServiceAccount, or correct `serviceAccountName`."),
    ("", "CreateFailed", "Correct what the message names. The controller tries again by itself."),
];

/// A message of the runtime, without the layers that only repeat what was tried.
pub fn essence(message: &str) -> &str {
    let mut rest = message;
    for layer in [" desc = ", "OCI runtime create failed: ", "container process: ", "during container init: "] {
        rest = rest.split_once(layer).map_or(rest, |(_, inner)| inner);
    }
    for layer in ["failed to pull and unpack image \"", "failed to resolve reference \""] {
        let inner = rest.strip_prefix(layer).and_then(|quoted| quoted.split_once("\": "));
        rest = inner.map_or(rest, |(_, inner)| inner);
    }
    rest
}

/// The reason and the remedy. The last row of each table matches every message.
pub fn look_up(table: &[Row], message: &str) -> (&'static str, &'static str) {
    let row = table.iter().find(|(words, ..)| message.contains(*words));
    row.map_or(("", ""), |(_, reason, remedy)| (*reason, *remedy))
}

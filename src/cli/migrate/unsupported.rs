//! Finds the workloads that would not run in skiff, and says what each one lacks.

use std::collections::{BTreeSet, HashMap};

use skiff_object::{ObjectRef, Tree, TreePath};

use super::source::{self, Source};
use super::{Distribution, Objects, Plan, filter, of_resource, traefik};

/// Resources that run pods, with the path of the pod's spec.
const WORKLOADS: &[(&str, &str)] = &[
    ("pods", "spec"),
    ("cronjobs.batch", "spec.jobTemplate.spec.template.spec"),
    ("daemonsets.apps", TEMPLATE),
    ("deployments.apps", TEMPLATE),
    ("jobs.batch", TEMPLATE),
    ("replicasets.apps", TEMPLATE),
    ("replicationcontrollers", TEMPLATE),
    ("statefulsets.apps", TEMPLATE),
];
const TEMPLATE: &str = "spec.template.spec";

/// The fields of a pod's volume that need nothing else.
const PLAIN_VOLUMES: &[&str] = &["name", "configMap", "downwardAPI", "emptyDir", "image", "secret"];
const REMOTE_VOLUMES: &[&str] = &["csi", "iscsi", "nfs"];
/// The fields of a PersistentVolume's spec that are not its source.
const VOLUME_FIELDS: &[&str] = &[
    "accessModes",
    "capacity",
    "claimRef",
    "mountOptions",
    "nodeAffinity",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
];
/// Parts of the host paths at which the source offers sockets, and their purpose.
const SOCKETS: &[(&str, &str)] = &[
    ("/run/k3s/containerd", "the containerd of k3s"),
    ("/run/k0s/containerd.sock", "the containerd of k0s"),
    ("/var/lib/k0s/kubelet", K0S_KUBELET),
];
const K0S_KUBELET: &str = "the kubelet directory of k0s: change that path to /var/lib/kubelet";
/// What drivers and device plugins use in a kubelet's directory.
const OF_KUBELET: [&str; 5] = ["device-plugins", "plugins", "plugins_registry", "pod-resources", "pods"];
/// kubeadm's static pods, which skiff replaces.
const CONTROL_PLANE: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// What skiff's kubelet accepts.
pub struct NodeSupport<'a> {
    pub allows_sysctl: &'a dyn Fn(&str) -> bool,
    /// `None` if the source's container runtime stays, with all its handlers.
    pub runtime_handlers: Option<Vec<&'a str>>,
    pub has_mount_options: fn(&[String]) -> bool,
}

struct Workload<'a> {
    object: &'a ObjectRef,
    tree: Tree,
    spec_path: &'static str,
}

/// Collects what one workload lacks.
struct Needs<'a> {
    objects: &'a Objects,
    node: &'a NodeSupport<'a>,
    namespace: &'a str,
    lacking: BTreeSet<String>,
}

/// Fills [`Plan::unsupported`]. The plan must still have the source's `kubelet-arg`.
pub fn find(source: &Source, node: &NodeSupport<'_>, plan: &mut Plan) {
    let objects = &plan.objects;
    let by_uid: HashMap<&str, &ObjectRef> =
        objects.values().filter(|object| spec_path(object).is_some()).map(|it| (it.meta().uid(), it)).collect();

    // Pods are examined besides their templates: webhooks add volumes and devices, and claims are bound for each pod.
    for workload in workloads(objects) {
        let namespace = workload.object.key().namespace();
        let mut needs = Needs { objects, node, namespace, lacking: BTreeSet::new() };
        needs.of_workload(&workload);
        if source.distribution == Distribution::K0s && uses_moved_kubelet(&workload, source) {
            needs.add(K0S_KUBELET);
        }

        let name = top_owner(workload.object, &by_uid).key().to_string();
        for what in needs.lacking {
            plan.unsupported.entry(format!("needs {what}")).or_default().insert(name.clone());
        }
    }

    for pod in static_pods(source, plan) {
        plan.unsupported
            .entry("is a static pod: copy its file to agent/pod-manifests on its node".into())
            .or_default()
            .insert(pod);
    }
    traefik::keep_if_needed(plan);

    let has_drivers = of_resource(&plan.objects, "csidrivers.storage.k8s.io").next().is_some();
    if (has_drivers || has_device_plugins(&plan.objects)) && source.distribution != Distribution::Kubeadm {
        let advice = "CSI drivers and device plugins register in /var/lib/kubelet: once the source's pods are stopped \
                      and their volumes unmounted, remove that directory on each node and restart skiff";
        plan.warnings.push(advice.into());
    }
}

/// The kubelet of k0s works in the data directory, which may be anywhere, and may have been copied since.
fn uses_moved_kubelet(workload: &Workload<'_>, source: &Source) -> bool {
    let is_moved = |path: &str| {
        let parts: Vec<&str> = path.split('/').collect();
        let is_in_kubelet = parts.windows(2).any(|pair| pair[0] == "kubelet" && OF_KUBELET.contains(&pair[1]));
        !path.starts_with("/var/lib/kubelet") && (is_in_kubelet || source.path(path) == source.dir.join("kubelet"))
    };
    workload.spec().items("volumes").iter().any(|volume| is_moved(volume.text("hostPath.path")))
}

pub(crate) fn has_device_plugins(objects: &Objects) -> bool {
    let is_for_plugins = |volume: &Tree| volume.text("hostPath.path").contains("/kubelet/device-plugins");
    workloads(objects).any(|workload| workload.spec().items("volumes").iter().any(is_for_plugins))
}

/// The images that workloads name, as they spell them.
pub fn images(objects: &Objects) -> BTreeSet<String> {
    workloads(objects).flat_map(|workload| workload.images()).collect()
}

fn spec_path(object: &ObjectRef) -> Option<&'static str> {
    WORKLOADS.iter().find(|(resource, _)| *resource == object.key().resource()).map(|(_, path)| *path)
}

fn workloads(objects: &Objects) -> impl Iterator<Item = Workload<'_>> {
    let all =
        objects.values().filter_map(|it| Some(Workload { spec_path: spec_path(it)?, object: it, tree: it.tree() }));
    all.filter(|workload| !workload.is_history())
}

/// The workload that users know: the Deployment of a pod, or the CronJob of a Job.
fn top_owner<'a>(object: &'a ObjectRef, by_uid: &HashMap<&str, &'a ObjectRef>) -> &'a ObjectRef {
    let owner = |object: &&'a ObjectRef| by_uid.get(object.meta().controller()?.uid.as_str()).copied();
    // References may form a cycle.
    std::iter::successors(Some(object), owner).take(3).last().unwrap_or(object)
}

impl Workload<'_> {
    /// Whether it will run no more pods.
    fn is_history(&self) -> bool {
        let is_end = |it: &Tree| matches!(it.text("type"), "Complete" | "Failed") && it.text("status") == "True";
        match self.object.key().resource() {
            "pods" => matches!(self.tree.text("status.phase"), "Succeeded" | "Failed"),
            "jobs.batch" => self.tree.items("status.conditions").iter().any(is_end),
            "replicasets.apps" => {
                self.tree.int("spec.replicas") == Some(0) && self.object.meta().controller().is_some()
            }
            _ => false,
        }
    }

    fn spec(&self) -> &Tree {
        self.tree.at(self.spec_path).unwrap_or(&Tree::Null)
    }

    fn containers(&self) -> impl Iterator<Item = &Tree> {
        self.spec().items("initContainers").iter().chain(self.spec().items("containers"))
    }

    fn images(&self) -> Vec<String> {
        let of_volumes = self.spec().items("volumes").iter().map(|volume| volume.text("image.reference"));
        let all = self.containers().map(|container| container.text("image")).chain(of_volumes);
        all.filter(|image| !image.is_empty()).map(str::to_owned).collect()
    }
}

impl Needs<'_> {
    fn add(&mut self, what: impl Into<String>) {
        self.lacking.insert(what.into());
    }

    fn object(&self, key: &str) -> Option<Tree> {
        self.objects.get(key).map(|object| object.tree())
    }

    fn of_workload(&mut self, workload: &Workload<'_>) {
        let spec = workload.spec();
        spec.items("volumes").iter().for_each(|volume| self.of_volume(volume));
        workload.tree.items("spec.volumeClaimTemplates").iter().for_each(|claim| self.of_claim(claim));

        // k3s and k0s bring a containerd of their own, and the machine's may be older.
        if !spec.items("resourceClaims").is_empty() && self.node.runtime_handlers.is_some() {
            self.add("devices from resource claims: make sure that containerd 1.7 or later is installed");
        }
        if spec.flag("hostUsers") == Some(false) && self.node.runtime_handlers.is_some() {
            self.add("a user namespace: make sure that containerd 2 is installed");
        }
        for sysctl in spec.items("securityContext.sysctls") {
            let name = sysctl.text("name");
            if !(self.node.allows_sysctl)(name) {
                self.add(format!("--allowed-unsafe-sysctls {name}"));
            }
        }

        if let Some(class) = self.object(&format!("runtimeclasses.node.k8s.io//{}", spec.text("runtimeClassName")))
            && self.node.runtime_handlers.as_ref().is_some_and(|known| !known.contains(&class.text("handler")))
        {
            self.add(format!("the runtime handler {}", class.text("handler")));
        }
    }

    fn of_volume(&mut self, volume: &Tree) {
        for (kind, source) in volume.as_object().into_iter().flatten() {
            let kind: &str = kind;
            match kind {
                "persistentVolumeClaim" => {
                    let key = format!("persistentvolumeclaims/{}/{}", self.namespace, source.text("claimName"));
                    self.object(&key).iter().for_each(|claim| self.of_claim(claim));
                }
                "ephemeral" => source.at("volumeClaimTemplate").into_iter().for_each(|claim| self.of_claim(claim)),
                "hostPath" => {
                    let sockets = SOCKETS.iter().filter(|(part, _)| source.text("path").contains(part));
                    sockets.for_each(|(_, purpose)| self.add(*purpose));
                }
                "projected" => {
                    let is_lacking = |it: &Tree| it.has("podCertificate") || it.has("clusterTrustBundle.signerName");
                    if source.items("sources").iter().any(is_lacking) {
                        self.add("a projected pod certificate, or trust bundles by signer");
                    }
                }
                _ if PLAIN_VOLUMES.contains(&kind) => (),
                _ => self.of_source(kind),
            }
        }
    }

    fn of_source(&mut self, kind: &str) {
        if !REMOTE_VOLUMES.contains(&kind) {
            self.add(format!("volumes of type {kind}"));
        }
    }

    /// A claim, or the template of one.
    fn of_claim(&mut self, claim: &Tree) {
        if let Some(volume) = self.object(&format!("persistentvolumes//{}", claim.text("spec.volumeName"))) {
            return self.of_persistent_volume(&volume);
        }

        let class = match claim.at("spec.storageClassName").and_then(Tree::as_str) {
            Some(name) => self.object(&format!("storageclasses.storage.k8s.io//{name}")),
            None => self.default_class(),
        };
        // All others run as pods.
        let provisioner = class.as_ref().map_or("", |class| class.text("provisioner"));
        if provisioner.starts_with("kubernetes.io/") && provisioner != "kubernetes.io/no-provisioner" {
            self.add(format!("volumes of the provisioner {provisioner}"));
        }
    }

    /// The newest of the default classes, as admission chooses it.
    fn default_class(&self) -> Option<Tree> {
        let classes = of_resource(self.objects, "storageclasses.storage.k8s.io");
        let defaults =
            classes.filter(|it| it.meta().annotation("storageclass.kubernetes.io/is-default-class") == Some("true"));
        defaults.max_by_key(|class| class.meta().creation_timestamp).map(|class| class.tree())
    }

    fn of_persistent_volume(&mut self, volume: &Tree) {
        let sources = volume.map("spec").into_iter().flatten();
        for (kind, _) in sources {
            let kind: &str = kind;
            if !VOLUME_FIELDS.contains(&kind) && !matches!(kind, "local" | "hostPath") {
                return self.of_source(kind);
            }
        }

        // A device takes all options of its file system.
        if volume.text("spec.local.path").starts_with("/dev/") {
            return;
        }
        let options = volume.items("spec.mountOptions").iter().filter_map(Tree::as_str);
        let options: Vec<String> = options.map(str::to_owned).collect();
        if !(self.node.has_mount_options)(&options) {
            self.add(format!("the mount options {}", options.join(",")));
        }
    }
}

/// The mirror pods of all nodes, and the manifests of this machine that have none.
fn static_pods(source: &Source, plan: &Plan) -> Vec<String> {
    let mut pods: Vec<String> = plan.omitted.get(filter::STATIC).into_iter().flatten().cloned().collect();
    pods.retain(|key| key.starts_with("pods/"));

    let node = plan.flags.last("node-name").unwrap_or_default();
    let args = plan.flags.all("kubelet-arg").iter();
    let configured = args.filter_map(|arg| arg.trim_start_matches('-').strip_prefix("pod-manifest-path="));
    for dir in configured.chain(source.static_pod_dir()).map(|dir| source.path(dir)) {
        // What a kubelet could not read did not run in the source either.
        let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let files = files.filter(|file| !file.file_name().as_encoded_bytes().starts_with(b"."));
        let manifests = files.filter_map(|file| source::read_yaml(&file.path()).ok());
        for pod in manifests.filter(|pod| pod.text("kind") == "Pod") {
            let namespace = Some(pod.text("metadata.namespace")).filter(|name| !name.is_empty()).unwrap_or("default");
            pods.push(format!("pods/{namespace}/{}-{node}", pod.text("metadata.name")));
        }
    }

    let nodes = of_resource(&plan.objects, "nodes").map(|node| node.key().name()).chain([node]);
    let replaced: BTreeSet<String> =
        nodes.flat_map(|node| CONTROL_PLANE.map(|name| format!("pods/kube-system/{name}-{node}"))).collect();
    pods.retain(|key| source.distribution != Distribution::Kubeadm || !replaced.contains(key));
    pods
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::kind::STORAGE_CLASS;
    use skiff_object::tree::json;
    use skiff_object::{Object, Revision};

    #[test]
    fn a_claim_without_a_class_needs_the_provisioner_of_the_newest_default_class() {
        let class = |name: &str, year: u32, is_default: bool| {
            let metadata = json!({
                "name": name,
                "creationTimestamp": format!("{year}-01-01T00:00:00Z"),
                "annotations": {"storageclass.kubernetes.io/is-default-class": is_default.to_string()},
            });
            let tree = json!({"metadata": metadata, "provisioner": format!("kubernetes.io/{name}")});
            let key = STORAGE_CLASS.key("", name);
            (key.as_str().to_owned(), Object::new(key, Revision(1), tree.to_string().into()))
        };
        let objects = Objects::from([
            class("a", 2020, true),
            class("b", 2022, true),
            class("c", 2021, true),
            class("d", 2023, false),
        ]);
        let node = NodeSupport { allows_sysctl: &|_| true, runtime_handlers: None, has_mount_options: |_| true };
        let lacking = |spec: Tree| {
            let mut needs = Needs { objects: &objects, node: &node, namespace: "shop", lacking: BTreeSet::new() };
            needs.of_claim(&json!({"spec": spec}));
            Vec::from_iter(needs.lacking)
        };

        assert_eq!(lacking(json!({})), ["volumes of the provisioner kubernetes.io/b"]);
        assert!(lacking(json!({"storageClassName": ""})).is_empty(), "the empty name asks for no class");
    }
}

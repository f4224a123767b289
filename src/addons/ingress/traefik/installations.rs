//! Finds a real Traefik in the cluster.
//!
//! An image alone proves nothing, since some applications bring their own Traefik, and any tenant can run one.

use std::collections::BTreeSet;

use super::{CHART, CHART_NAMESPACE, CLASS, GROUP, OLD_GROUP};
use skiff_client::Snapshot;
use skiff_object::kind::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING, DAEMON_SET, DEPLOYMENT, ROLE, ROLE_BINDING};
use skiff_object::view::IngressClass;
use skiff_object::{Kind, ObjectRef, Tree, TreePath};

/// This is the controller in the IngressClass of a real Traefik.
pub const CONTROLLER: &str = "traefik.io/ingress-controller";

/// [`find`] reads these kinds, besides IngressClasses.
pub static INSTALLATION_KINDS: [&Kind; 7] =
    [&DEPLOYMENT, &DAEMON_SET, &CHART, &CLUSTER_ROLE_BINDING, &CLUSTER_ROLE, &ROLE_BINDING, &ROLE];

#[derive(Default)]
pub struct Installations {
    /// This object shows a Traefik that reads the resources of all namespaces.
    pub for_cluster: Option<String>,
    /// These namespaces have a Traefik of their own.
    pub namespaces: BTreeSet<String>,
}

/// Returns whether the object can matter to [`find`], without parsing it.
pub fn may_reveal_traefik(object: &ObjectRef) -> bool {
    object.key().name().contains(CLASS) || str::from_utf8(&object.bytes()).is_ok_and(|json| json.contains(CLASS))
}

pub fn is_traefik_image(image: &str) -> bool {
    let name = image.rsplit('/').next().unwrap_or_default();
    name.split([':', '@']).next().is_some_and(|name| name.ends_with(CLASS))
}

pub fn find(snap: &Snapshot) -> Installations {
    let mut found = Installations::default();
    if let Some(class) = snap.list::<IngressClass>("").iter().find(|class| class.spec.controller == CONTROLLER) {
        found.for_cluster = Some(format!("IngressClass {}", class.name()));
    } else if snap.object(&CHART.key(CHART_NAMESPACE, CLASS)).is_some() {
        found.for_cluster = Some(format!("HelmChart {CHART_NAMESPACE}/{CLASS}"));
    }

    for kind in [&DEPLOYMENT, &DAEMON_SET] {
        let prefix = kind.resource().prefix();
        for workload in snap.range(&prefix).filter(|workload| may_reveal_traefik(workload)) {
            let tree = workload.tree();
            let namespace = workload.key().namespace();
            let Some(account) = account_of_traefik(&tree) else { continue };

            let may_read = |bindings: &str| may_read_routes(snap, bindings, namespace, account);
            if namespace == CHART_NAMESPACE || may_read(&CLUSTER_ROLE_BINDING.resource().prefix()) {
                found.for_cluster.get_or_insert_with(|| format!("{} {namespace}/{}", kind.kind, workload.key().name()));
            } else if may_read(&ROLE_BINDING.resource().namespace_prefix(namespace)) {
                found.namespaces.insert(namespace.to_owned());
            }
        }
    }
    found
}

/// Returns the service account of a workload that runs Traefik.
fn account_of_traefik(workload: &Tree) -> Option<&str> {
    let pod = workload.at("spec.template.spec")?;
    let is_traefik = |container: &Tree| is_traefik_image(container.text("image"));
    let has_label = workload["metadata"]["labels"]["app.kubernetes.io/name"] == CLASS;
    let account = Some(pod.text("serviceAccountName")).filter(|name| !name.is_empty()).unwrap_or("default");
    (has_label || pod.items("containers").iter().any(is_traefik)).then_some(account)
}

/// `bindings` is the start of the keys of the bindings that count.
fn may_read_routes(snap: &Snapshot, bindings: &str, namespace: &str, account: &str) -> bool {
    let is_account = |subject: &Tree| {
        (subject.text("kind"), subject.text("name")) == ("ServiceAccount", account)
            && [namespace, ""].contains(&subject.text("namespace"))
    };
    let has_routes = |rule: &Tree| {
        let lists =
            |field: &str, names: &[&str]| rule.items(field).iter().any(|it| names.iter().any(|name| *it == *name));
        lists("resources", &["ingressroutes", "*"]) && lists("apiGroups", &[GROUP, OLD_GROUP, "*"])
    };

    snap.range(bindings).map(|binding| binding.tree()).any(|binding| {
        let name = binding.text("roleRef.name");
        let key =
            if binding.text("roleRef.kind") == "Role" { ROLE.key(namespace, name) } else { CLUSTER_ROLE.key("", name) };
        binding.items("subjects").iter().any(is_account)
            && snap.object(&key).is_some_and(|role| role.tree().items("rules").iter().any(has_routes))
    })
}

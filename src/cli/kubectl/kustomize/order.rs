//! The order of the output, which is also the order in which `apply` creates the objects.

use super::resource::Gvk;
use super::shape;
use crate::prelude::*;

/// `*` is every other kind.
const KINDS: &str = "Namespace ResourceQuota StorageClass CustomResourceDefinition ServiceAccount PodSecurityPolicy Role \
    ClusterRole RoleBinding ClusterRoleBinding ConfigMap Secret Endpoints Service LimitRange PriorityClass \
    PersistentVolume PersistentVolumeClaim Deployment StatefulSet CronJob PodDisruptionBudget * \
    MutatingWebhookConfiguration ValidatingWebhookConfiguration";

/// `options` is the field `sortOptions`.
pub fn sort(objects: &mut [Tree], options: &Tree) -> Result<()> {
    let options = shape::strict_if_present(options, "order legacySortOptions{}")?;
    let kinds = match (or(options.text("order"), "legacy"), options.get("legacySortOptions")) {
        ("fifo", None) => return Ok(()),
        ("legacy", None) => KINDS.into(),
        ("legacy", Some(lists)) => {
            let lists = shape::strict(lists, "orderFirst[] orderLast[]")?;
            [lists.strings("orderFirst"), vec!["*".into()], lists.strings("orderLast")].concat().join(" ")
        }
        _ => bail!("the order must be legacy, or fifo without legacySortOptions"),
    };

    objects.sort_by_cached_key(|object| {
        let name = format!("{}|{}", or(object.namespace(), "~"), object.name());
        (key(&kinds, &Gvk::of(object)), name)
    });
    Ok(())
}

pub fn default_key(gvk: &Gvk) -> impl Ord + use<> {
    key(KINDS, gvk)
}

fn key(kinds: &str, gvk: &Gvk) -> impl Ord + use<> {
    let rank = [gvk.kind.as_str(), "*"].iter().find_map(|kind| kinds.split(' ').position(|other| other == *kind));
    // The real namespaces come before custom resources of that name.
    let is_namespace = gvk.kind == "Namespace" && gvk.group.is_empty();
    (rank, !is_namespace, [&gvk.group, &gvk.version, &gvk.kind].map(|part| or(part, "~")).join("_"))
}

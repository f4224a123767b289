//! StatefulSet pods and their ordinals.

use super::REVISION_LABEL;
use crate::shared::pods::from_template;
use skiff_client::ObjectView;
use skiff_object::tree::json;
use skiff_object::view::StatefulSet;
use skiff_object::{Tree, TreePath};

pub const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// The ordinal at the end of a pod's name.
pub fn ordinal(set: &str, name: &str) -> Option<i64> {
    let number = name.strip_prefix(set)?.strip_prefix('-')?;
    let canonical = number == "0" || !number.starts_with(['0', '+', '-']);
    number.parse().ok().filter(|_| canonical)
}

/// Builds the pod for `ordinal` from `template`.
pub fn member(set: &ObjectView<StatefulSet>, template: &Tree, ordinal: i64, revision: &str) -> Tree {
    let name = format!("{}-{ordinal}", set.name());
    let mut pod = from_template(set, template);
    pod.set("metadata.name", name.as_str());
    pod.set("metadata.generateName", format!("{}-", set.name()));
    identify(&mut pod, &name, ordinal);
    pod["metadata"]["labels"][REVISION_LABEL] = revision.into();
    pod.set("spec.hostname", name.as_str());
    if !set.spec.service_name.is_empty() {
        pod.set("spec.subdomain", set.spec.service_name.as_str());
    }
    let claimed: Vec<Tree> = set
        .spec
        .volume_claim_templates
        .iter()
        .map(|template| {
            let volume = template.tree().text("metadata.name").to_owned();
            json!({"name": volume, "persistentVolumeClaim": {"claimName": format!("{volume}-{name}")}})
        })
        .collect();
    if !claimed.is_empty() {
        let is_claimed = |volume: &Tree| claimed.iter().any(|other| other["name"] == volume["name"]);
        let others: Vec<Tree> =
            pod.items("spec.volumes").iter().filter(|volume| !is_claimed(volume)).cloned().collect();
        pod.set("spec.volumes", claimed.into_iter().chain(others).collect::<Vec<_>>());
    }
    pod
}

/// Labels a pod with its name and ordinal.
pub fn identify(pod: &mut Tree, name: &str, ordinal: i64) {
    pod["metadata"]["labels"][NAME_LABEL] = name.into();
    pod["metadata"]["labels"][INDEX_LABEL] = ordinal.to_string().into();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::situation;

    /// The template may come from a ControllerRevision, which is not validated.
    #[test]
    fn a_template_chooses_neither_namespace_nor_owner_of_a_pod() {
        let set = ObjectView::<StatefulSet>::new(&situation("sts db replicas=1")[0]).unwrap();
        let metadata = json!({"namespace": "other", "name": "x", "ownerReferences": [{"name": "x"}], "labels": {}});
        let pod = member(&set, &json!({"metadata": metadata, "spec": {}}), 0, "r");

        assert_eq!((pod.text("metadata.namespace"), pod.text("metadata.name")), (set.namespace(), "db-0"));
        let owners: Vec<&str> = pod.items("metadata.ownerReferences").iter().map(|it| it.text("name")).collect();
        assert_eq!(owners, ["db"]);
    }
}

//! Makes a pod of a manifest, as the API server would: decoded, with defaults, and validated. Pure.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use skiff_base::hex::hex;
use skiff_object::codec::yaml;
use skiff_object::field::FieldErrors;
use skiff_object::kind::POD;
use skiff_object::schema::{builtin, decode, fill};
use skiff_object::tree::{from_tree, json};
use skiff_object::{Key, Tree, TreePath};
use skiff_pod::sources::Wanted;
use skiff_pod::spec::NodePod;
use skiff_resources::Resource;
use skiff_resources::core::pod::DEF;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    pub file: PathBuf,
    /// With the name and the UID that it has on this node.
    pub pod: Tree,
}

impl Manifest {
    /// Also returns what is ignored in it.
    pub fn parse(file: PathBuf, text: &str, node: &str) -> Result<(Self, Vec<String>), String> {
        let mut documents = yaml::documents(text.as_bytes()).map_err(|error| error.to_string())?;
        documents.retain(|json| json != b"null");
        let [json] = documents.as_slice() else {
            return Err(format!("expected one Pod, found {} objects", documents.len()));
        };

        let schema = builtin().kind("v1", "Pod").ok_or("Pod has no schema")?;
        let decoded = decode(json, schema).map_err(|error| error.to_string())?;
        let given = decoded.tree;
        if (given.text("apiVersion"), given.text("kind")) != ("v1", "Pod") || given.text("metadata.name").is_empty() {
            return Err("expected apiVersion: v1, kind: Pod and metadata.name".into());
        }

        let mut pod = for_node(&given, node);
        fill(&mut pod, schema);
        DEF.rules.default(&mut pod);
        validate(&pod)?;

        let manifest = Self { file, pod };
        match api_reference(&manifest.pod, &manifest.to_pod()?) {
            Some(what) => Err(format!("a static pod has to start without a server, so it cannot refer to {what}")),
            None => Ok((manifest, decoded.strict_errors)),
        }
    }

    pub fn uid(&self) -> &str {
        self.pod.text("metadata.uid")
    }

    pub fn key(&self) -> Key {
        POD.key(self.pod.text("metadata.namespace"), self.pod.text("metadata.name"))
    }

    pub(crate) fn to_pod(&self) -> Result<NodePod, String> {
        from_tree(&self.pod).map(|pod| NodePod { is_static: true, ..pod }).map_err(|error| error.to_string())
    }
}

/// The UID follows from what the user wrote, so that neither another file name nor a new default restarts the pod.
fn for_node(given: &Tree, node: &str) -> Tree {
    let namespace = Some(given.text("metadata.namespace")).filter(|name| !name.is_empty()).unwrap_or("default");
    let name = format!("{}-{node}", given.text("metadata.name"));
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": namespace}});
    for path in ["metadata.labels", "metadata.annotations", "spec"] {
        given.at(path).map(|value| pod.set(path, value.clone()));
    }

    let uid = hex(&Sha256::digest(pod.to_string())[..16]);
    pod["metadata"]["annotations"]["kubernetes.io/config.hash"] = uid.as_str().into();
    pod["metadata"]["annotations"]["kubernetes.io/config.source"] = "file".into();
    pod.set("metadata.uid", uid);
    pod.set("spec.nodeName", node);

    let mut tolerations = pod.items("spec.tolerations").to_vec();
    tolerations.push(json!({"operator": "Exists", "effect": "NoExecute"}));
    pod.set("spec.tolerations", tolerations);
    pod
}

fn validate(pod: &Tree) -> Result<(), String> {
    let mut errors = FieldErrors::default();
    let resource = Resource::built_in(&DEF, |_, _| true).ok_or("Pod is not served")?;
    skiff_resources::meta::validate(&resource, pod, None, &mut errors);
    DEF.rules.validate(pod, None, &mut errors);
    if errors.is_empty() { Ok(()) } else { Err(errors.message()) }
}

fn api_reference(tree: &Tree, pod: &NodePod) -> Option<&'static str> {
    let Wanted { config_maps, secrets, .. } = Wanted::by_pod(pod);
    let volumes = tree.items("spec.volumes");
    let has_volume = |kind: &str| volumes.iter().any(|volume| volume.has(kind));
    let mut projected = volumes.iter().flat_map(|volume| volume.items("projected.sources"));
    let found = [
        (!config_maps.is_empty(), "ConfigMaps"),
        (!secrets.is_empty() || !pod.spec.image_pull_secrets.is_empty() || has_volume("iscsi.secretRef"), "Secrets"),
        (!pod.spec.service_account_name.is_empty(), "a service account"),
        (!pod.spec.resource_claims.is_empty(), "resource claims"),
        (["persistentVolumeClaim", "ephemeral", "csi"].into_iter().any(has_volume), "claims or CSI volumes"),
        (projected.any(|source| !source.has("downwardAPI")), "projected tokens or certificates"),
    ];
    found.into_iter().find_map(|(is_used, what)| is_used.then_some(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(metadata: &str, spec: &str) -> Result<(Manifest, Vec<String>), String> {
        let text = format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{{metadata}}}\nspec: {{containers: [{{name: c, image: i}}], {spec}}}"
        );
        Manifest::parse("a.yaml".into(), &text, "n1")
    }

    #[test]
    fn a_pod_gets_defaults_and_an_identity_of_this_node() {
        let (manifest, ignored) =
            parse("name: vip, uid: ../x, deletionTimestamp: '2026-01-01T00:00:00Z'", "typo: 1").unwrap();
        let pod = manifest.to_pod().unwrap();

        assert_eq!(manifest.key(), POD.key("default", "vip-n1"));
        assert_eq!((pod.spec.restart_policy.as_str(), pod.metadata.is_deleting()), ("Always", false));
        assert_eq!(ignored, [r#"unknown field "spec.typo""#]);
        assert_eq!(manifest.uid(), parse("name: vip", "").unwrap().0.uid());
        assert_ne!(manifest.uid(), parse("name: vip", "hostNetwork: true").unwrap().0.uid());
    }

    #[test]
    fn what_cannot_run_is_refused_with_its_cause() {
        for (metadata, spec, cause) in [
            ("", "", "metadata.name"),
            ("name: a, namespace: ../b", "", "metadata.namespace"),
            ("name: a", "restartPolicy: Often", "spec.restartPolicy"),
            ("name: a", "volumes: [{name: v, secret: {secretName: s}}]", "Secrets"),
            ("name: a", "serviceAccountName: admin", "a service account"),
        ] {
            let error = parse(metadata, spec).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
        assert!(Manifest::parse("a.yaml".into(), "# nothing", "n1").unwrap_err().contains("found 0"));
    }
}

//! Computes the files of ConfigMap, Secret, downward API and projected volumes. Pure.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::atomic::{File, is_inside};
use skiff_pod::downward::{self, OnNode};
use skiff_pod::sources::{Entries, Sources};
use skiff_pod::spec::volume::{DownwardSource, Projection};
use skiff_pod::spec::{KeyToPath, NodePod, Volume, VolumeMount};

const DEFAULT_MODE: u32 = 0o644;
/// Maximum size of the files in all volumes of a pod. A pod can name one Secret thousands of times.
const POD_BYTES_MAX: usize = 128 << 20;
/// What a file counts besides its content, so that empty ones are limited too.
const FILE_BYTES: usize = 4096;

/// Errors are shown in events.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum PayloadError {
    #[error("configmap {0:?} not found")]
    NoConfigMap(String),
    #[error("secret {0:?} not found")]
    NoSecret(String),
    #[error("references non-existent config key: {0}")]
    NoConfigKey(String),
    #[error("references non-existent secret key: {0}")]
    NoSecretKey(String),
    #[error("{0}")]
    Downward(String),
    #[error("clustertrustbundle projections need a trust bundle that exists")]
    NoTrustBundle,
    #[error("{0} projections are not supported by this node")]
    Unsupported(&'static str),
    #[error("no token for the projected path {0:?}")]
    NoToken(String),
    #[error("the files from the API in the pod's volumes exceed {POD_BYTES_MAX} bytes")]
    TooLarge,
}

/// The size of the files of a pod's volumes so far.
#[derive(Default)]
pub struct PodSize(AtomicUsize);

impl PodSize {
    /// Counts a file, then copies its content.
    fn file(&self, path: &str, content: &[u8], mode: u32) -> Result<File, PayloadError> {
        let bytes = FILE_BYTES + path.len() + content.len();
        if self.0.fetch_add(bytes, Ordering::Relaxed) + bytes > POD_BYTES_MAX {
            return Err(PayloadError::TooLarge);
        }

        // The API accepts `./a` and `a//b`.
        let steps: Vec<&str> = path.split('/').filter(|step| !matches!(*step, "" | ".")).collect();
        Ok(File { path: steps.join("/"), content: content.to_vec(), mode, owner_uid: None })
    }
}

/// Inputs of the files.
pub struct Inputs<'a> {
    pub pod: &'a NodePod,
    pub sources: &'a Sources,
    pub on_node: &'a OnNode,
    /// Service account tokens by path.
    pub tokens: &'a BTreeMap<String, String>,
    /// PEM data of ClusterTrustBundles by path.
    pub bundles: &'a BTreeMap<String, String>,
    /// The `runAsUser` of all containers, if they are equal.
    pub only_user: Option<u32>,
    pub size: &'a PodSize,
}

/// Computes the files of `volume`; `None` if it contains no API data.
pub fn files(volume: &Volume, inputs: &Inputs) -> Option<Result<Vec<File>, PayloadError>> {
    Some(all_files(volume, inputs)?.map(|mut files| {
        // Later sources override earlier ones.
        let mut seen = HashSet::new();
        files.reverse();
        files.retain(|file| seen.insert(file.path.clone()));
        files.reverse();
        files
    }))
}

/// The paths in `volume` at which containers mount other volumes.
pub(super) fn mount_points(pod: &NodePod, volume: &Volume) -> Vec<PathBuf> {
    let place = |mount: &VolumeMount| Path::new("/").join(&mount.mount_path);
    let is_whole = |mount: &&VolumeMount| mount.sub_path.is_empty() && mount.sub_path_expr.is_empty();

    let mut points = Vec::new();
    for (_, container) in pod.all_containers() {
        let mounts = &container.volume_mounts;
        for outer in mounts.iter().filter(|mount| mount.name == volume.name).filter(is_whole).map(place) {
            points.extend(mounts.iter().filter_map(|inner| place(inner).strip_prefix(&outer).ok().map(Path::to_owned)));
        }
    }

    points.retain(|point| point.to_str().is_some_and(is_inside));
    points.sort();
    points.dedup();
    points
}

fn all_files(volume: &Volume, inputs: &Inputs) -> Option<Result<Vec<File>, PayloadError>> {
    if let Some(source) = &volume.config_map {
        let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
        return Some(CONFIG_MAP.files(inputs, &source.name, &source.items, source.optional, mode));
    }
    if let Some(source) = &volume.secret {
        let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
        return Some(SECRET.files(inputs, &source.secret_name, &source.items, source.optional, mode));
    }
    if let Some(source) = &volume.downward_api {
        return Some(downward_files(inputs, source, source.default_mode.unwrap_or(DEFAULT_MODE)));
    }
    let projected = volume.projected.as_ref()?;
    let mode = projected.default_mode.unwrap_or(DEFAULT_MODE);
    Some(projected.sources.iter().try_fold(Vec::new(), |mut all: Vec<File>, source| {
        all.extend(projection(inputs, source, mode)?);
        Ok(all)
    }))
}

fn projection(inputs: &Inputs, source: &Projection, mode: u32) -> Result<Vec<File>, PayloadError> {
    if let Some(one) = &source.config_map {
        return CONFIG_MAP.files(inputs, &one.name, &one.items, one.optional, mode);
    }
    if let Some(one) = &source.secret {
        return SECRET.files(inputs, &one.name, &one.items, one.optional, mode);
    }
    if let Some(one) = &source.downward_api {
        return downward_files(inputs, one, mode);
    }
    if let Some(one) = &source.service_account_token {
        let token = inputs.tokens.get(&one.path).ok_or_else(|| PayloadError::NoToken(one.path.clone()))?;
        return private_file(inputs, &one.path, token, mode);
    }
    if let Some(one) = &source.cluster_trust_bundle {
        if one.signer_name.is_some() {
            return Err(PayloadError::Unsupported("clusterTrustBundle.signerName"));
        }
        return match inputs.bundles.get(&one.path) {
            Some(bundle) => private_file(inputs, &one.path, bundle, mode),
            None if one.optional => private_file(inputs, &one.path, "", mode),
            None => Err(PayloadError::NoTrustBundle),
        };
    }
    if source.pod_certificate.is_some() {
        return Err(PayloadError::Unsupported("podCertificate"));
    }
    Ok(Vec::new())
}

/// Readable only for the pod's user or group, if it has one. Otherwise it has `mode`.
fn private_file(inputs: &Inputs, path: &str, content: &str, mode: u32) -> Result<Vec<File>, PayloadError> {
    let is_private = inputs.only_user.is_some() || inputs.pod.spec.security_context.fs_group.is_some();
    let file = inputs.size.file(path, content.as_bytes(), if is_private { 0o600 } else { mode })?;
    Ok(vec![File { owner_uid: inputs.only_user, ..file }])
}

/// ConfigMap or Secret, with the error for missing objects.
struct Shown {
    find: for<'a> fn(&'a Sources, &str) -> Option<&'a Entries>,
    missing: fn(String) -> PayloadError,
    missing_key: fn(String) -> PayloadError,
}

const CONFIG_MAP: Shown = Shown {
    find: |sources, name| sources.config_maps.get(name)?.as_ref(),
    missing: PayloadError::NoConfigMap,
    missing_key: PayloadError::NoConfigKey,
};
const SECRET: Shown = Shown {
    find: |sources, name| sources.secrets.get(name)?.as_ref(),
    missing: PayloadError::NoSecret,
    missing_key: PayloadError::NoSecretKey,
};

impl Shown {
    fn files(
        &self,
        inputs: &Inputs,
        name: &str,
        items: &[KeyToPath],
        optional: bool,
        mode: u32,
    ) -> Result<Vec<File>, PayloadError> {
        let entries = match (self.find)(inputs.sources, name) {
            Some(entries) => entries,
            None if optional => return Ok(Vec::new()),
            None => return Err((self.missing)(name.to_owned())),
        };
        if items.is_empty() {
            return entries.iter().map(|(key, value)| inputs.size.file(key, value, mode)).collect();
        }

        let mut files = Vec::with_capacity(items.len());
        for item in items {
            match entries.get(&item.key) {
                Some(value) => files.push(inputs.size.file(&item.path, value, item.mode.unwrap_or(mode))?),
                None if optional => (),
                None => return Err((self.missing_key)(item.key.clone())),
            }
        }
        Ok(files)
    }
}

fn downward_files(inputs: &Inputs, source: &DownwardSource, mode: u32) -> Result<Vec<File>, PayloadError> {
    let one = |item: &skiff_pod::spec::volume::DownwardFile| {
        let value = if let Some(reference) = &item.field_ref {
            downward::field(inputs.pod, inputs.on_node, &reference.field_path)
        } else if let Some(reference) = &item.resource_field_ref {
            match inputs.pod.container(&reference.container_name) {
                Some((_, container)) => {
                    let defaults = downward::default_limits(inputs.pod, inputs.on_node);
                    downward::resource(container, &defaults, reference)
                }
                None => Err(format!("container {} not found", reference.container_name)),
            }
        } else {
            Ok(String::new())
        };
        let value = value.map_err(PayloadError::Downward)?;
        inputs.size.file(&item.path, value.as_bytes(), item.mode.unwrap_or(mode))
    };
    source.items.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn run(volume: serde_json::Value, sources: &Sources) -> Result<Vec<File>, PayloadError> {
        let volume: Volume = serde_json::from_value(volume).unwrap();
        let pod: NodePod = serde_json::from_value(json!({"metadata": {"labels": {"a": "1"}}})).unwrap();
        let tokens = BTreeMap::from([("token".to_owned(), "t0".to_owned())]);
        let (on_node, bundles) = (OnNode::default(), BTreeMap::new());
        let inputs = Inputs {
            pod: &pod,
            sources,
            on_node: &on_node,
            tokens: &tokens,
            bundles: &bundles,
            only_user: Some(7),
            size: &PodSize::default(),
        };
        files(&volume, &inputs).unwrap()
    }

    fn sources() -> Sources {
        let entries = Entries::from([("k".into(), b"v".to_vec()), ("l".into(), b"w".to_vec())]);
        Sources { config_maps: [("m".into(), Some(entries))].into(), ..Sources::default() }
    }

    #[test]
    fn items_choose_and_rename() {
        let found =
            run(json!({"configMap": {"name": "m", "items": [{"key": "k", "path": "x/y", "mode": 256}]}}), &sources());
        assert_eq!(found.unwrap(), [File { path: "x/y".into(), content: b"v".to_vec(), mode: 0o400, owner_uid: None }]);
        let missing = run(json!({"configMap": {"name": "m", "items": [{"key": "z", "path": "z"}]}}), &sources());
        assert_eq!(missing.unwrap_err().to_string(), "references non-existent config key: z");
        assert!(run(json!({"configMap": {"name": "no", "optional": true}}), &sources()).unwrap().is_empty());
    }

    #[test]
    fn a_projection_puts_sources_together_and_keeps_tokens_private() {
        let found = run(
            json!({"projected": {"sources": [
                {"configMap": {"name": "m"}},
                {"downwardAPI": {"items": [{"path": "l", "fieldRef": {"fieldPath": "metadata.labels['a']"}}]}},
                {"serviceAccountToken": {"path": "token"}}]}}),
            &sources(),
        )
        .unwrap();
        let shown: Vec<_> = found.iter().map(|file| (file.path.as_str(), file.content.as_slice(), file.mode)).collect();
        assert_eq!(shown, [("k", &b"v"[..], 0o644), ("l", b"1", 0o644), ("token", b"t0", 0o600)]);
        let certificate = run(json!({"projected": {"sources": [{"podCertificate": {}}]}}), &sources());
        assert_eq!(certificate, Err(PayloadError::Unsupported("podCertificate")));
        let bundle = json!({"clusterTrustBundle": {"signerName": "a.b/c", "path": "ca", "optional": true}});
        assert!(run(json!({"projected": {"sources": [bundle]}}), &sources()).is_err());
    }

    #[test]
    fn a_projection_cannot_repeat_its_sources_without_limit() {
        let volume = json!({"projected": {"sources": vec![json!({"configMap": {"name": "m"}}); 20_000]}});
        assert_eq!(run(volume, &sources()), Err(PayloadError::TooLarge));
    }

    #[test]
    fn all_spellings_of_a_path_are_one_file() {
        let items = json!([{"key": "k", "path": "./x/y"}, {"key": "l", "path": "x//./y"}]);
        let found = run(json!({"configMap": {"name": "m", "items": items}}), &sources()).unwrap();
        assert_eq!(found, [File { path: "x/y".into(), content: b"w".to_vec(), mode: 0o644, owner_uid: None }]);
    }

    #[test]
    fn only_mounts_below_the_volume_in_the_same_container_need_a_mount_point() {
        let container = |outer: serde_json::Value, others: &[&str]| {
            let others = others.iter().map(|path| json!({"name": "other", "mountPath": path}));
            json!({"volumeMounts": others.chain([outer]).collect::<Vec<_>>()})
        };
        let containers = [
            container(json!({"name": "v", "mountPath": "/etc/app/"}), &["/etc/app/a/b", "etc/app/c", "/etc/app-2"]),
            container(json!({"name": "v", "mountPath": "/v"}), &["/etc/app/d", "/v/../e", "/v/..data"]),
            container(json!({"name": "v", "mountPath": "/v", "subPath": "part"}), &["/v/f"]),
        ];
        let pod = json!({"spec": {"volumes": [{"name": "v"}], "containers": containers}});
        let pod: NodePod = serde_json::from_value(pod).unwrap();

        assert_eq!(mount_points(&pod, &pod.spec.volumes[0]), ["a/b", "c"].map(PathBuf::from));
    }

    #[test]
    fn a_trust_bundle_belongs_to_the_pods_user() {
        let bundle = json!({"clusterTrustBundle": {"name": "b", "path": "ca", "optional": true}});
        let found = run(json!({"projected": {"defaultMode": 0o400, "sources": [bundle]}}), &sources()).unwrap();
        assert_eq!((found[0].mode, found[0].owner_uid), (0o600, Some(7)));
    }
}

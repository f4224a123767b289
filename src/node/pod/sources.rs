//! Reads ConfigMaps and Secrets of pods from the API.
//!
//! They are not read from the cache: a new pod must see everything that was written before it was created, and the
//! cache watches each resource independently.

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;

use crate::spec::{Container, NodePod, Volume};
use skiff_client::Client;
use skiff_object::Status;
use skiff_object::kind::{CONFIG_MAP, SECRET};

/// Decoded data of a ConfigMap or Secret.
pub type Entries = BTreeMap<String, Vec<u8>>;

/// The requested ConfigMaps and Secrets; `None` if one does not exist.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    pub config_maps: HashMap<String, Option<Entries>>,
    pub secrets: HashMap<String, Option<Entries>>,
}

/// An image pull secret.
#[derive(Debug)]
pub struct PullSecret {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub entries: Entries,
}

/// Names of referenced ConfigMaps and Secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    pub config_maps: Vec<String>,
    pub secrets: Vec<String>,
    /// Omit `binaryData`, which is not used in environments.
    pub text_only: bool,
}

impl Wanted {
    /// References in the environment of `container`.
    pub fn by_env(container: &Container) -> Self {
        let mut wanted = Self { text_only: true, ..Self::default() };
        for from in &container.env_from {
            wanted.config_maps.extend(from.config_map_ref.iter().map(|one| one.name.clone()));
            wanted.secrets.extend(from.secret_ref.iter().map(|one| one.name.clone()));
        }
        for source in container.env.iter().filter_map(|var| var.value_from.as_ref()) {
            wanted.config_maps.extend(source.config_map_key_ref.iter().map(|one| one.name.clone()));
            wanted.secrets.extend(source.secret_key_ref.iter().map(|one| one.name.clone()));
        }
        wanted
    }

    /// References of `volume`.
    pub fn by_volume(volume: &Volume) -> Self {
        let mut wanted = Self::default();
        wanted.config_maps.extend(volume.config_map.iter().map(|one| one.name.clone()));
        wanted.secrets.extend(volume.secret.iter().map(|one| one.secret_name.clone()));
        for source in volume.projected.iter().flat_map(|projected| &projected.sources) {
            wanted.config_maps.extend(source.config_map.iter().map(|one| one.name.clone()));
            wanted.secrets.extend(source.secret.iter().map(|one| one.name.clone()));
        }
        wanted
    }

    /// All references of a pod, to notice changes.
    pub fn by_pod(pod: &NodePod) -> Self {
        let volumes = pod.spec.volumes.iter().map(Self::by_volume);
        let envs = pod.all_containers().map(|(_, container)| Self::by_env(container));
        volumes.chain(envs).fold(Self::default(), |mut all, one| {
            all.config_maps.extend(one.config_maps);
            all.secrets.extend(one.secrets);
            all
        })
    }
}

/// Reads the referenced objects in `namespace`.
pub async fn fetch(client: &Client, namespace: &str, wanted: &Wanted) -> Result<Sources, Status> {
    let mut sources = Sources::default();
    for name in &wanted.config_maps {
        if !sources.config_maps.contains_key(name) {
            let found = client.find(&CONFIG_MAP, namespace, name).await?;
            let content = if wanted.text_only { Content::Text } else { Content::TextAndBinary };
            sources.config_maps.insert(name.clone(), found.map(|object| decode(&object.bytes(), content)));
        }
    }
    for name in &wanted.secrets {
        if !sources.secrets.contains_key(name) {
            let found = client.find(&SECRET, namespace, name).await?;
            sources.secrets.insert(name.clone(), found.map(|object| decode(&object.bytes(), Content::Secret)));
        }
    }
    Ok(sources)
}

/// Reads image pull secrets. Also returns the names of missing ones.
pub async fn pull_secrets(
    client: &Client,
    namespace: &str,
    names: &[&str],
) -> Result<(Vec<PullSecret>, Vec<String>), Status> {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for name in names {
        match client.find(&SECRET, namespace, name).await? {
            Some(object) => found.push(PullSecret {
                namespace: namespace.into(),
                name: (*name).into(),
                uid: object.meta().uid().into(),
                entries: decode(&object.bytes(), Content::Secret),
            }),
            None => missing.push((*name).to_owned()),
        }
    }
    Ok((found, missing))
}

enum Content {
    Text,
    TextAndBinary,
    Secret,
}

fn decode(json: &[u8], content: Content) -> Entries {
    #[derive(Deserialize, Default)]
    #[serde(rename_all = "camelCase", default)]
    struct Data {
        data: BTreeMap<String, String>,
        binary_data: BTreeMap<String, String>,
    }
    let Data { data, binary_data } = serde_json::from_slice(json).unwrap_or_default();
    // Validated by the API server.
    let decoded = |(key, text): (String, String)| (key, BASE64.decode(text).unwrap_or_default());
    let plain = |(key, text): (String, String)| (key, text.into_bytes());
    match content {
        Content::Text => data.into_iter().map(plain).collect(),
        Content::TextAndBinary => data.into_iter().map(plain).chain(binary_data.into_iter().map(decoded)).collect(),
        Content::Secret => data.into_iter().map(decoded).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_binary_entries_are_decoded() {
        let secret = decode(br#"{"data":{"password":"aHVudGVyMg=="}}"#, Content::Secret);
        assert_eq!(secret["password"], b"hunter2");
        let both = br#"{"data":{"a":"text"},"binaryData":{"b":"AAE="}}"#;
        let map = decode(both, Content::TextAndBinary);
        assert_eq!((map["a"].as_slice(), map["b"].as_slice()), (&b"text"[..], &[0, 1][..]));
        let text = decode(both, Content::Text);
        assert_eq!(text.keys().collect::<Vec<_>>(), ["a"]);
    }
}

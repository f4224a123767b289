//! Reads ConfigMaps and Secrets of pods from the API.
//!
//! They are not read from the cache: a new pod must see everything that was written before it was created, and the
//! cache watches each resource independently.

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;

use crate::spec::{Container, Pod, Volume};
use skiff_client::Client;
use skiff_object::kind::{CONFIG_MAP, SECRET};
use skiff_object::{Kind, Status};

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
    pub fn by_pod(pod: &Pod) -> Self {
        let volumes = pod.spec.volumes.iter().map(Self::by_volume);
        let envs = pod.all_containers().map(|(_, container)| Self::by_env(container));
        volumes.chain(envs).fold(Self::default(), |mut all, one| {
            all.config_maps.extend(one.config_maps);
            all.secrets.extend(one.secrets);
            all
        })
    }
}

/// Removes `binaryData` from `entries`.
fn drop_binary(entries: &mut Entries, json: &[u8]) {
    #[derive(Deserialize, Default)]
    #[serde(rename_all = "camelCase", default)]
    struct Binary {
        binary_data: BTreeMap<String, String>,
    }
    let Binary { binary_data } = serde_json::from_slice(json).unwrap_or_default();
    entries.retain(|key, _| !binary_data.contains_key(key));
}

/// Reads the referenced objects in `namespace`.
pub async fn fetch(client: &Client, namespace: &str, wanted: &Wanted) -> Result<Sources, Status> {
    let mut sources = Sources::default();
    for name in &wanted.config_maps {
        if !sources.config_maps.contains_key(name) {
            sources
                .config_maps
                .insert(name.clone(), read(client, &CONFIG_MAP, namespace, name, wanted.text_only).await?);
        }
    }
    for name in &wanted.secrets {
        if !sources.secrets.contains_key(name) {
            sources.secrets.insert(name.clone(), read(client, &SECRET, namespace, name, false).await?);
        }
    }
    Ok(sources)
}

async fn read(
    client: &Client,
    kind: &Kind,
    namespace: &str,
    name: &str,
    text_only: bool,
) -> Result<Option<Entries>, Status> {
    let Some(object) = client.find(kind, namespace, name).await? else { return Ok(None) };
    let mut entries = decode(&object.bytes(), kind == &SECRET);
    if text_only {
        drop_binary(&mut entries, &object.bytes());
    }
    Ok(Some(entries))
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
                entries: decode(&object.bytes(), true),
            }),
            None => missing.push((*name).to_owned()),
        }
    }
    Ok((found, missing))
}

fn decode(json: &[u8], is_secret: bool) -> Entries {
    #[derive(Deserialize, Default)]
    #[serde(rename_all = "camelCase", default)]
    struct Data {
        data: BTreeMap<String, String>,
        binary_data: BTreeMap<String, String>,
    }
    let Data { data, binary_data } = serde_json::from_slice(json).unwrap_or_default();
    // Validated by the API server.
    let decoded = |text: String| BASE64.decode(text).unwrap_or_default();
    let plain = data.into_iter().map(|(key, value)| match is_secret {
        true => (key, decoded(value)),
        false => (key, value.into_bytes()),
    });
    let binary = binary_data.into_iter().map(|(key, value)| (key, decoded(value)));
    plain.chain(binary).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_binary_entries_are_decoded() {
        let secret = decode(br#"{"data":{"password":"aHVudGVyMg=="}}"#, true);
        assert_eq!(secret["password"], b"hunter2");
        let both = br#"{"data":{"a":"text"},"binaryData":{"b":"AAE="}}"#;
        let map = decode(both, false);
        assert_eq!((map["a"].as_slice(), map["b"].as_slice()), (&b"text"[..], &[0, 1][..]));
        let mut text = map.clone();
        drop_binary(&mut text, both);
        assert_eq!(text.keys().collect::<Vec<_>>(), ["a"]);
    }
}

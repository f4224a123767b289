//! Repairs a database in which two containers or sandboxes have one CRI name. containerd exits at each start then.
//!
//! A containerd that starts on a full disk hides its containers from CRI, so the kubelet may use their names again
//! (containerd issue 7247). The repair only renames: the kubelet sees both afterwards, and lets at most one run.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::{Container, ListContainersRequest, UpdateContainerRequest};
use serde_json::Value;
use tokio::process::Child;
use toml::Table;
use tonic::Status;

use super::store::in_namespace;
use skiff_cri::paths::Paths;

/// The extensions of a container's record in which CRI keeps its name.
const EXTENSIONS: [&str; 2] = ["io.cri-containerd.container.metadata", "io.cri-containerd.sandbox.metadata"];
const CRI_PLUGIN: &str = "io.containerd.grpc.v1.cri";
const TIMEOUT: Duration = Duration::from_secs(120);
const DIAL_PERIOD: Duration = Duration::from_millis(100);

/// Not the usual one, where the kubelet would take the missing CRI for missing features.
fn socket(paths: &Paths) -> PathBuf {
    paths.containerd_socket().with_file_name("repair.sock")
}

/// The configuration of a containerd that starts in spite of duplicates. `None` if `config` is invalid.
pub fn config_without_cri(config: &str, paths: &Paths) -> Option<String> {
    let mut table: Table = config.parse().ok()?;
    table.remove("required_plugins");
    table.get_mut("disabled_plugins")?.as_array_mut()?.push(CRI_PLUGIN.into());
    *table.get_mut("grpc")?.get_mut("address")? = socket(paths).to_str()?.into();
    Some(super::toml_text::of(&table))
}

/// Renames the duplicates through a `containerd` with that configuration, and ends it.
pub async fn repair(mut containerd: Child, paths: &Paths) {
    let socket = socket(paths);
    let renamed = tokio::select! {
        renamed = rename_all(&socket) => renamed,
        () = tokio::time::sleep(TIMEOUT) => Err(Status::deadline_exceeded("timed out")),
        // It fails for another reason than CRI, which its log has already.
        _ = containerd.wait() => return,
    };
    if let Err(error) = renamed {
        tracing::warn!(error = error.message(), "cannot make the names of containers unique; check the disk");
    }

    // If this fails, the next start stops it as one with another configuration.
    let _ = containerd.kill().await;
}

async fn rename_all(socket: &Path) -> Result<(), Status> {
    let mut client = loop {
        match skiff_cri::client::dial(socket).await {
            Ok(channel) => break ContainersClient::new(channel),
            Err(_) => tokio::time::sleep(DIAL_PERIOD).await,
        }
    };

    let mut names = Names::default();
    let mut updates = Vec::new();
    let mut listed = client.list_stream(in_namespace(ListContainersRequest::default())).await?.into_inner();
    while let Some(message) = listed.message().await? {
        updates.extend(message.container.and_then(|container| names.reserve(container)));
    }

    for update in updates {
        let renamed = client.update(in_namespace(update)).await?.into_inner().container;
        let id = renamed.map(|container| container.id);
        tracing::warn!(id, "renamed a container whose duplicate name kept containerd from starting");
    }
    Ok(())
}

/// The names that are taken, each with its extension.
#[derive(Default)]
struct Names(HashSet<(&'static str, String)>);

impl Names {
    /// Returns the update that renames `container`, if its name is taken.
    fn reserve(&mut self, mut container: Container) -> Option<UpdateContainerRequest> {
        // CRI skips records that it cannot read, so they reserve no name.
        let key = EXTENSIONS.into_iter().find(|key| container.extensions.contains_key(*key))?;
        let extension = container.extensions.get_mut(key)?;
        let mut metadata: Value = serde_json::from_slice(&extension.value).ok()?;
        let Value::String(name) = metadata.pointer_mut("/Metadata/Name")? else { return None };
        if self.0.insert((key, name.clone())) {
            return None;
        }

        *name = format!("{name}_{}", container.id);
        extension.value = metadata.to_string().into_bytes();

        let mut update = UpdateContainerRequest { container: Some(container), update_mask: None };
        update.update_mask.get_or_insert_default().paths.push(format!("extensions.{key}"));
        Some(update)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn record(id: &str, key: &str, name: &str) -> Container {
        let metadata = json!({"Metadata": {"Config": {"limit": i64::MAX}, "Name": name}, "Version": "v1"});
        let mut container = Container { id: id.into(), ..Container::default() };
        container.extensions.entry(key.into()).or_default().value = metadata.to_string().into_bytes();
        container
    }

    #[test]
    fn only_a_name_that_is_taken_in_its_kind_changes() {
        let mut names = Names::default();
        for key in EXTENSIONS {
            assert_eq!(names.reserve(record("a", key, "web_0")), None);
            assert_eq!(names.reserve(record("b", key, "web_1")), None);
            assert_eq!(names.reserve(record("c", "of another client", "web_0")), None);

            let update = names.reserve(record("d", key, "web_0")).unwrap();
            assert_eq!(update.container, Some(record("d", key, "web_0_d")));
            assert_eq!(update.update_mask.unwrap().paths, [format!("extensions.{key}")]);
        }
    }
}

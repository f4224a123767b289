//! What the registry tells `skiff image` beyond the OCI protocol. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use skiff_object::view::Pod;
use skiff_object::{ObjectRef, TreePath};
use skiff_runtime::images::cluster::api::{Image, Presence, Refusal};
use skiff_runtime::images::reference::{self, Reference};

/// Returns a list of [`Placement`]s. No repository begins with an underscore.
pub const LIST_PATH: &str = "/v2/_skiff/images";

/// Where an image is, and who uses it. The answer to the push of a tag has one too.
#[derive(Debug, Serialize, Deserialize)]
pub struct Placement {
    pub name: String,
    pub digest: String,
    pub bytes: u64,
    pub architectures: Vec<String>,
    pub nodes: BTreeMap<String, Result<Presence, Refusal>>,
    pub users: Vec<User>,
}

/// A pod that has not ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct User {
    /// This is `NAMESPACE/NAME`.
    pub pod: String,
    pub node: String,
}

/// Maps the full name of each image to the pods that use it.
pub(crate) fn users(pods: &[ObjectRef]) -> BTreeMap<String, Vec<User>> {
    let mut users = BTreeMap::<_, Vec<_>>::new();
    for pod in pods {
        let view = pod.view::<Pod>();
        if view.is_terminal() {
            continue;
        }
        let user =
            User { pod: format!("{}/{}", pod.key().namespace(), pod.key().name()), node: view.spec.node_name.clone() };
        for name in image_names(pod) {
            users.entry(name).or_default().push(user.clone());
        }
    }
    users
}

/// Lists the pods that use the image by its name, or by the digest of its present build.
pub(crate) fn users_of(users: &BTreeMap<String, Vec<User>>, image: &Image) -> Vec<User> {
    let by_digest = Reference::parse(&format!("{}@{}", image.name, image.digest)).to_string();
    [&image.name, &by_digest].into_iter().filter_map(|name| users.get(name)).flatten().cloned().collect()
}

/// The full names of the images that a pod needs to start.
pub(crate) fn image_names(pod: &ObjectRef) -> BTreeSet<String> {
    let pod = pod.tree();
    let containers = pod.items("spec.initContainers").iter().chain(pod.items("spec.containers"));
    let volumes = pod.items("spec.volumes").iter().map(|volume| volume.text("image.reference"));
    let names = containers.map(|container| container.text("image")).chain(volumes);
    names.filter(|name| reference::fault(name).is_none()).map(|name| Reference::parse(name).to_string()).collect()
}

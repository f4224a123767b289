//! Refuses a container whose volume would lose `noexec`, `nosuid` or `nodev`. crun drops them unless skiff's shim calls it.

use crate::context::Context;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::{Status, TreePath};
use skiff_pod::spec::{Container, NodePod};
use skiff_runtime::containerd::runtimes::{self, CRUN, RUNC};
use skiff_runtime::containerd::shim::shim_of_node;
use skiff_volumes::claims::{claim_name, mount_options};

const RESTRICTIONS: [&str; 3] = ["noexec", "nosuid", "nodev"];

#[derive(Debug, thiserror::Error)]
pub(super) enum CrunError {
    #[error(
        "crun with containerd's shim would drop the mount option {option} of volume {volume:?}: \
         use runc or skiff's shim on this node, or remove the option"
    )]
    Drops { volume: String, option: &'static str },
    #[error("cannot read the mount options of a volume: {0}")]
    Api(#[from] Status),
}

/// Whether [`check`] can refuse the container under any handler. It asks no server.
pub(super) fn may_refuse(ctx: &Context, pod: &NodePod, container: &Container) -> bool {
    let config = &ctx.config;
    // Nothing tells which programs the handlers of an external runtime have.
    config.runtime_endpoint.is_none()
        && !claims(pod, container).is_empty()
        && shim_of_node(config.settings.containerd.shim.as_ref(), &config.data_dir) == Ok(None)
}

/// Refuses a container whose mount options its runtime would drop. `handler` is empty for the default runtime.
pub(super) async fn check(ctx: &Context, pod: &NodePod, container: &Container, handler: &str) -> Result<(), CrunError> {
    let is_crun = match (handler, ctx.config.default_runtime) {
        ("", Some(configured)) => configured == CRUN,
        // With containerd's shim, the node chooses crun only for lack of runc.
        ("", None) => runtimes::require(RUNC).is_err(),
        _ => handler == CRUN,
    };
    if !is_crun {
        return Ok(());
    }

    for (volume, claim) in claims(pod, container) {
        let claim = ctx.client.get(&PERSISTENT_VOLUME_CLAIM, pod.namespace(), &claim).await?.tree();
        let persistent = ctx.client.get(&PERSISTENT_VOLUME, "", claim.text("spec.volumeName")).await?.tree();
        let options = mount_options(&persistent);
        let is_set = |name: &&str| options.iter().flat_map(|list| list.split(',')).any(|option| option == *name);
        if let Some(option) = RESTRICTIONS.into_iter().find(is_set) {
            return Err(CrunError::Drops { volume: volume.to_owned(), option });
        }
    }
    Ok(())
}

/// The volumes with a claim that the container mounts, each with the claim's name.
fn claims<'a>(pod: &'a NodePod, container: &'a Container) -> Vec<(&'a str, String)> {
    let mounted =
        pod.spec.volumes.iter().filter(|it| container.volume_mounts.iter().any(|mount| mount.name == it.name));
    mounted.filter_map(|volume| Some((volume.name.as_str(), claim_name(pod, volume)?))).collect()
}

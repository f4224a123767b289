//! Where the machine of a node can be asked whether it runs, also after its Node was deleted. Pure.

use std::net::SocketAddr;
use std::time::Duration;

use skiff_object::Meta;
use skiff_object::view::Node;

/// This annotation of a local PersistentVolume is `NODE=ADDRESS`. A command that gives the machine up removes it.
pub const MACHINE: &str = "volume.skiff.io/machine";
/// A machine that runs answers within this time.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The address of the node's kubelet.
pub fn address_of(node: &Node) -> Option<SocketAddr> {
    let port = u16::try_from(node.status.daemon_endpoints.kubelet_endpoint.port).ok()?;
    Some(SocketAddr::new(node.address("InternalIP")?.parse().ok()?, port))
}

/// The value of [`MACHINE`].
pub fn note(node: &str, address: SocketAddr) -> String {
    format!("{node}={address}")
}

/// The last address of `node`, if the volume has recorded it.
pub fn noted_address(volume: &Meta, node: &str) -> Option<SocketAddr> {
    volume.annotation(MACHINE)?.strip_prefix(node)?.strip_prefix('=')?.parse().ok()
}

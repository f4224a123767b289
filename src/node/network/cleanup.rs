//! Removes what an earlier configuration of a node has left in the kernel, and what no link takes with it.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use skiff_base::error::ErrorChain;
use skiff_base::fs::{FileError, read_if_exists, write_atomic};

use crate::netlink::{NetlinkError, with_netlink};
pub use crate::proxy::conntrack::forget_networks;

/// Lists skiff's addresses on the loopback interface. It is in the node's directory in `/run`, so a reboot ends both.
const LOOPBACK_RECORD: &str = "loopback-addresses";
const BRIDGE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum LoopbackError {
    #[error(transparent)]
    Record(#[from] FileError),
    #[error("cannot create the directory for the record of loopback addresses")]
    Directory(#[from] io::Error),
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

/// Records that the node is about to put `ips` on the loopback interface, and removes those that it recorded before.
///
/// That interface is the machine's, so only the record shows which of its addresses are skiff's.
pub async fn claim_loopback_addresses(run_dir: &Path, ips: &[IpAddr]) -> Result<(), LoopbackError> {
    let record = run_dir.join(LOOPBACK_RECORD);
    let recorded = read_if_exists(&record)?.unwrap_or_default();
    let wanted: String = ips.iter().map(|ip| format!("{ip}\n")).collect();
    if recorded == wanted {
        return Ok(());
    }

    let former: Vec<IpAddr> =
        recorded.lines().filter_map(|it| it.parse().ok()).filter(|it| !ips.contains(it)).collect();
    let removal = with_netlink(|links| async move {
        let loopback = links.index("lo").await?.unwrap_or(1);
        for ip in former {
            links.remove_address(loopback, ip).await?;
        }
        Ok::<_, NetlinkError>(())
    });
    removal.await?;

    std::fs::create_dir_all(run_dir)?;
    Ok(write_atomic(&record, wanted.as_bytes(), 0o644)?)
}

/// Returns once the bridge is gone, which is after its last pod. Its routes would hide the pods of another CNI plugin.
pub async fn retire_bridge(bridge: &str) {
    loop {
        let removal = with_netlink(|links| async move {
            if links.has_ports(bridge).await? {
                return Ok(false);
            }
            links.remove(bridge).await?;
            Ok::<_, NetlinkError>(true)
        });
        match removal.await {
            Ok(true) => return,
            Ok(false) => (),
            Err(error) => tracing::warn!(error = %ErrorChain(&error), "cannot remove the former bridge; retrying"),
        }
        tokio::time::sleep(BRIDGE_CHECK_INTERVAL).await;
    }
}

//! `skiff wait`: waits until a node is Ready.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{Instant, sleep};

use skiff_admin as admin;
use skiff_client::Client;
use skiff_object::kind::NODE;
use skiff_object::view::Node;
use skiff_object::{Options, User};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Fails after `limit`. The kubeconfig may not exist yet.
pub async fn run(kubeconfig: &Path, limit: Duration) -> Result<()> {
    let deadline = Instant::now() + limit;
    loop {
        let last = match ready_nodes(kubeconfig).await {
            Ok(0) => "no node is Ready yet".to_owned(),
            Ok(_) => return Ok(()),
            Err(error) => format!("{error:#}"),
        };
        if Instant::now() >= deadline {
            bail!("timed out after {} s: {last}", limit.as_secs());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn ready_nodes(kubeconfig: &Path) -> Result<usize> {
    let remote = admin::connect(kubeconfig).await?;
    let client = Client::new(Arc::new(remote), User::named(admin::USER, &[]), "skiff-wait");
    let nodes = client.list(&NODE, "", Options::default()).await?;
    Ok(nodes.items.iter().filter(|node| node.view::<Node>().is_ready()).count())
}

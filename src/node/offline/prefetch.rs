//! Reads what the node's pods need to start and the copy lacks.
//!
//! The kubelet reads some objects only when it starts a pod. A copy that is newer than the pod would never get them.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::copy::Copy;
use super::link::Link;
use super::needs::READ_BY_NAME;
use skiff_base::backoff::Backoff;
use skiff_client::Client;

/// For a new pod, the kubelet reads the same objects within this time.
const DELAY: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));

/// `client` reads through the uplink of `copy`.
pub async fn run(copy: &Copy, link: &Link, client: &Client) {
    let mut failures = 0;
    loop {
        sleep(DELAY).await;
        link.until_up().await;
        // A claim names its volume, so there are two rounds.
        for _ in 0..2 {
            read_missing(copy, client).await;
        }

        if copy.missing().is_empty() {
            failures = 0;
            copy.needs_changed().await;
        } else {
            failures += 1;
            let _ = timeout(RETRY.delay(failures), copy.needs_changed()).await;
        }
    }
}

async fn read_missing(copy: &Copy, client: &Client) {
    for key in copy.missing() {
        let Some(kind) = READ_BY_NAME.iter().find(|kind| kind.is(key.resource())) else { continue };
        if !copy.has(key.as_str())
            && let Err(error) = client.find(kind, key.namespace(), key.name()).await
        {
            tracing::debug!(%key, %error, "cannot read an object for the offline copy");
        }
    }
}

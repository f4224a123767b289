//! Resolves the channels of Plans. Without such a Plan it has no timer, and it writes only changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::controller::spec::{self, Spec};
use super::request::{Annotation, ResolvedChannel};
use super::version::Version;
use super::{PLAN, UpgradeCommand};
use skiff_client::{Cache, Client, Snapshot};
use skiff_object::{ObjectRef, PatchKind, Status};

const PERIOD: Duration = Duration::from_secs(15 * 60);
const RETRY: Duration = Duration::from_secs(60);

pub async fn run(cache: Arc<Cache>, client: Client, command: UpgradeCommand) -> Result<(), Status> {
    cache.synced().await;
    let mut changes = cache.subscribe(&[&PLAN]);
    // When to resolve each Plan again, by UID and generation.
    let mut due = BTreeMap::new();
    loop {
        let (plans, previous) = (plans_with_channels(&cache.snapshot()), std::mem::take(&mut due));
        for (plan, channel) in plans {
            let id = (plan.meta().uid().to_owned(), plan.meta().generation);
            let is_resolved = ResolvedChannel::of(plan.meta()).is_some();
            let at = match previous.get(&id).filter(|at| is_resolved && **at > cache.elapsed()) {
                Some(at) => *at,
                None => resolve(&client, &command, &plan, channel).await? + cache.elapsed(),
            };
            due.insert(id, at);
        }
        let delay = due.values().min().map(|at: &Duration| at.saturating_sub(cache.elapsed()));
        tokio::select! {
            _ = changes.next() => (),
            () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => (),
        }
    }
}

fn plans_with_channels(snap: &Snapshot) -> Vec<(ObjectRef, String)> {
    let with_channel = |plan: ObjectRef| Some((plan.clone(), Spec::read(&plan).ok()?.channel?));
    spec::plans(snap).into_iter().filter(spec::is_own).filter_map(with_channel).collect()
}

/// Returns the time until the next attempt.
async fn resolve(
    client: &Client,
    command: &UpgradeCommand,
    plan: &ObjectRef,
    channel: String,
) -> Result<Duration, Status> {
    let old = ResolvedChannel::of(plan.meta()).filter(|old| old.channel == channel);
    let (version, error, delay) = match command.resolve(&channel).await.and_then(Version::try_from) {
        Ok(version) => (Some(version), None, PERIOD),
        Err(error) => {
            let known = old.as_ref().and_then(|old| old.version.clone());
            let delay = if known.is_some() { PERIOD } else { RETRY };
            (known, Some(error), delay)
        }
    };
    let new = ResolvedChannel { channel, version, error };
    if old.as_ref() != Some(&new) {
        client.patch(&PLAN, plan.key(), "", PatchKind::Merge, &new.patch()).await?;
    }
    Ok(delay)
}

//! Asks nodes whether they can take a copy, and writes what [`super::siting`] decides. It serves one volume at a time,
//! so that each sees the nodes and the ports of the others.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::siting::{self, Need, Rank, Site};
use super::{Steward, has_volumes, steering, until_changed};
use skiff_base::hex::hex;
use skiff_base::rand::SystemRand;
use skiff_client::Snapshot;
use skiff_object::Status;
use skiff_object::view::Node;
use skiff_volume_api::backups::VOLUME_MOVE;
use skiff_volume_api::mirror::{Action, Unfit};
use skiff_volume_api::replicated::{CopyId, REPLICATED_VOLUME, ReplicatedVolume};

const NODE_TIMEOUT: Duration = Duration::from_secs(15);
/// After a search without a result, the nodes are asked again this much later.
const SEARCH_PAUSE: Duration = Duration::from_secs(10);
const PARALLEL_NODES_MAX: usize = 8;
const REASONS_MAX: usize = 3;

/// This leader's monotonic times for one volume.
#[derive(Clone, Copy, Default)]
struct Times {
    degraded_since: Option<Duration>,
    searches_again_at: Duration,
}

impl Steward {
    pub(super) async fn site(&self) {
        let cache = &self.provisioner.cache;
        cache.synced().await;
        let mut changes = cache.subscribe(&[&REPLICATED_VOLUME, &VOLUME_MOVE]);
        let mut all_times: HashMap<String, Times> = HashMap::new();
        loop {
            let before = std::mem::take(&mut all_times);
            for name in ReplicatedVolume::all(&cache.snapshot()).iter().map(ReplicatedVolume::name) {
                let mut times = before.get(name).copied().unwrap_or_default();
                if let Err(status) = self.serve(name, &mut times).await {
                    tracing::debug!(volume = name, %status, "cannot choose the nodes of a replicated volume; retrying");
                }
                all_times.insert(name.to_owned(), times);
            }

            if has_volumes(&cache.snapshot()) {
                until_changed(&mut changes).await;
            } else {
                self.until_any_volume().await;
            }
        }
    }

    async fn serve(&self, name: &str, times: &mut Times) -> Result<(), Status> {
        let cache = &self.provisioner.cache;
        let snap = cache.snapshot();
        let Some(volume) = ReplicatedVolume::find(&snap, name) else { return Ok(()) };
        let now = cache.elapsed();
        times.degraded_since = siting::is_degraded(&volume.status).then(|| times.degraded_since.unwrap_or(now));
        if now < times.searches_again_at && (volume.spec.retirement.is_some() || !volume.status.is_paired()) {
            return Ok(());
        }

        let status = match siting::need(&snap, &volume, now - times.degraded_since.unwrap_or(now)) {
            None if self.is_in_the_way(&snap, &volume, times).await => return self.expire(&volume).await,
            None => siting::unchanged(&volume.status, String::new()),
            Some(need) => self.fulfil(&snap, &volume, &need).await.unwrap_or_else(|why| {
                times.searches_again_at = cache.elapsed() + SEARCH_PAUSE;
                siting::unchanged(&volume.status, why)
            }),
        };
        if status != volume.status {
            self.write_status(&volume, &status).await?;
        }
        if status.record != volume.status.record {
            times.degraded_since = None;
        }
        Ok(())
    }

    async fn fulfil(
        &self,
        snap: &Snapshot,
        volume: &ReplicatedVolume,
        need: &Need,
    ) -> Result<skiff_volume_api::replicated::Status, String> {
        let random = SystemRand::shared();
        if *need != Need::BothCopies {
            let [site] =
                self.search(snap, volume, need).await.map_err(|why| format!("no node can take a new copy: {why}"))?;
            return Ok(siting::with_standby(snap, volume, need, site, CopyId(random.next_u64())));
        }

        let sites =
            self.search(snap, volume, need).await.map_err(|why| format!("two nodes have to take a copy: {why}"))?;
        let key = hex(&skiff_security::random_bytes::<20>());
        siting::placed(snap, volume, sites, std::array::from_fn(|_| random.next_u64()), key)
    }

    /// Returns the best nodes that can take a copy, or the reasons against the others.
    async fn search<const COUNT: usize>(
        &self,
        snap: &Snapshot,
        volume: &ReplicatedVolume,
        need: &Need,
    ) -> Result<[Site; COUNT], String> {
        let bytes = if *need == Need::BothCopies { volume.spec.bytes } else { volume.status.bytes };
        let mut fit: Vec<(Rank, u64, Site)> = Vec::new();
        let mut unfit = Vec::new();
        for some in siting::candidates(snap, volume, need).chunks(PARALLEL_NODES_MAX) {
            let answers = join_all(some.iter().map(|(node, rank)| async move {
                let rank = rank.clone().map_err(Unfit::Other)?;
                let site = self.site_on(volume, node).map_err(Unfit::Other)?;
                Ok((rank, self.ask_room(node, &site.directory(), bytes).await?, site))
            }));
            for ((node, _), answer) in some.iter().zip(answers.await) {
                answer.map_or_else(|why| unfit.push((node.clone(), why)), |found| fit.push(found));
            }
            if fit.len() >= COUNT {
                break;
            }
        }

        fit.sort_by_key(|(rank, room, _)| Reverse((*rank, *room)));
        let best = Vec::from_iter(fit.into_iter().take(COUNT).map(|(.., site)| site));
        match best.try_into() {
            Ok(sites) => Ok(sites),
            Err(too_few) => {
                self.make_room(snap, &unfit, bytes, COUNT - Vec::len(&too_few)).await;
                let reasons = unfit.iter().take(REASONS_MAX).map(|(node, why)| format!("node {node}: {why}"));
                let reasons = Vec::from_iter(reasons).join("; ");
                Err(if reasons.is_empty() { "the cluster has no further node".into() } else { reasons })
            }
        }
    }

    fn site_on(&self, volume: &ReplicatedVolume, node: &str) -> Result<Site, String> {
        let number = volume.object.meta().uid().bytes().map(u64::from).sum();
        let base =
            self.provisioner.config().base(&volume.spec.storage_class_name, node, &volume.spec.node_path, number)?;
        if base.is_shared {
            return Err("local-path-config has a file system that all nodes share".into());
        }
        Ok(Site { node: node.into(), base: base.path })
    }

    async fn ask_room(&self, node: &str, path: &str, bytes: u64) -> Result<u64, Unfit> {
        let asking = self.provisioner.ask_mirror(node, path, Action::CheckReplica { bytes });
        match tokio::time::timeout(NODE_TIMEOUT, asking).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(status)) if status.code() == 400 => Err(Unfit::Other("its skiff is too old: upgrade it".into())),
            Ok(Err(_)) | Err(_) => Err(Unfit::Other("it does not answer".into())),
        }
    }

    /// Ends the day of retired volumes early, if that gives `count` more nodes the room for `bytes`.
    async fn make_room(&self, snap: &Snapshot, unfit: &[(String, Unfit)], bytes: u64, count: usize) {
        let victims = unfit.iter().filter_map(|(node, why)| {
            let Unfit::Room(room) = why else { return None };
            let retired = siting::retired_on(snap, node);
            let held: u64 = retired.iter().map(|it| it.status.bytes).sum();
            retired.into_iter().next().filter(|_| room + held >= bytes)
        });
        let victims = Vec::from_iter(victims.take(count));

        for victim in victims.iter().filter(|_| victims.len() == count) {
            if let Err(status) = self.expire(victim).await {
                tracing::debug!(volume = victim.name(), %status, "cannot end the day of a deleted volume; retrying");
            }
        }
    }

    /// Whether the volume is retired, and pods are evicted for the space of a disk on which it has a copy.
    async fn is_in_the_way(&self, snap: &Snapshot, volume: &ReplicatedVolume, times: &mut Times) -> bool {
        let is_short = |name: &str| {
            snap.find::<Node>("", name)
                .is_some_and(|node| node.condition("DiskPressure").is_some_and(|it| it.is_true()))
        };
        for copy in volume.status.copies.iter().filter(|copy| volume.spec.retirement.is_some() && is_short(&copy.node))
        {
            times.searches_again_at = self.provisioner.cache.elapsed() + SEARCH_PAUSE;
            if matches!(self.ask_room(&copy.node, &copy.path, 1).await, Err(Unfit::Room(_))) {
                return true;
            }
        }
        false
    }

    async fn expire(&self, volume: &ReplicatedVolume) -> Result<(), Status> {
        self.take(volume, &steering::count_down(volume, Duration::MAX)).await
    }
}

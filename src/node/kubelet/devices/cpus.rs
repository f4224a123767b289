//! The static CPU manager: Guaranteed containers with whole CPUs get their own, and all others share the rest.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::str::FromStr;
use std::time::Duration;

use k8s_cri::v1::LinuxContainerResources;

use super::records::Holders;
use crate::context::Context;
use skiff_cri::client::CriResult;
use skiff_pod::spec::NodePod;

/// CPUs are assigned like the devices of this resource.
pub(crate) const RESOURCE: &str = "cpu";
const SYSFS: &str = "/sys/devices/system/cpu";
/// Far more than Linux supports.
const ID_MAX: u32 = 1 << 16;
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// As Linux writes it: `0-3,8`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CpuList(pub BTreeSet<u32>);

/// The CPUs that are never given to one container.
#[derive(Clone, Debug)]
pub enum Reservation {
    Listed(CpuList),
    Count(usize),
}

pub struct Cpus {
    /// The threads of each.
    cores: BTreeSet<BTreeSet<u32>>,
    reserved: BTreeSet<u32>,
}

impl FromStr for CpuList {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (first, last): (u32, u32) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
            (first <= last && last < ID_MAX).then_some(first..=last)
        };
        let ranges: Option<Vec<_>> = text.split(',').map(range).collect();
        Ok(Self(ranges.ok_or("expected numbers of CPUs, such as 0-1,4")?.into_iter().flatten().collect()))
    }
}

impl Cpus {
    pub fn read(reservation: &Reservation) -> Self {
        let list = |name: &str| fs::read_to_string(format!("{SYSFS}/{name}")).ok()?.parse::<CpuList>().ok();
        let online = list("online").unwrap_or_default().0;
        let core = |id: &u32| {
            list(&format!("cpu{id}/topology/thread_siblings_list")).map_or([*id].into(), |it| &it.0 & &online)
        };
        Self::new(online.iter().map(core).collect(), reservation)
    }

    fn new(cores: BTreeSet<BTreeSet<u32>>, reservation: &Reservation) -> Self {
        let mut cpus = Self { cores, reserved: BTreeSet::new() };
        let all: BTreeSet<u32> = cpus.assignable().collect();
        cpus.reserved = match reservation {
            Reservation::Listed(CpuList(listed)) if !listed.is_disjoint(&all) => listed & &all,
            Reservation::Listed(CpuList(listed)) => {
                // Otherwise the shared pool could become empty.
                tracing::warn!("this machine has none of --reserved-cpus; reserving as many others");
                cpus.choose(&all, listed.len()).into_iter().collect()
            }
            Reservation::Count(count) => cpus.choose(&all, *count).into_iter().collect(),
        };
        cpus
    }

    pub(crate) fn assignable(&self) -> impl Iterator<Item = u32> {
        self.cores.iter().flatten().copied().filter(|id| !self.reserved.contains(id))
    }

    /// Whole cores as far as possible, and the rest from cores that are in use already.
    pub fn choose(&self, free: &BTreeSet<u32>, count: usize) -> Vec<u32> {
        let mut chosen = Vec::new();
        let mut others = Vec::new();
        for core in &self.cores {
            let is_whole = core.is_subset(free);
            if is_whole && chosen.len() + core.len() <= count {
                chosen.extend(core);
            } else {
                others.extend(core.intersection(free).map(|id| (is_whole, *id)));
            }
        }
        others.sort_by_key(|(is_whole, _)| *is_whole);
        chosen.extend(others.into_iter().map(|(_, id)| id));
        chosen.truncate(count);
        chosen
    }

    /// The cpuset of containers that have none of their own.
    pub fn shared(&self, holders: &Holders) -> String {
        let taken = holders.taken(RESOURCE, "");
        let is_shared = |id: &&u32| self.reserved.contains(id) || !taken.contains(&id.to_string());
        self.cores.iter().flatten().filter(is_shared).map(u32::to_string).collect::<Vec<_>>().join(",")
    }
}

/// Whether the static policy gives a container of the pod CPUs of its own.
pub(crate) fn pins(pod: &NodePod) -> bool {
    pod.all_containers().any(|(_, container)| super::needs::exclusive_cpus(pod, container) > 0)
}

/// Keeps the containers without CPUs of their own on the shared ones.
pub async fn run(ctx: &Context) {
    let Some(cpus) = &ctx.cpus else { return };
    let mut applied = HashMap::new();
    loop {
        match share(ctx, cpus, &mut applied).await {
            Ok(()) => ctx.cpus_changed.notified().await,
            Err(error) => {
                tracing::warn!(%error, "cannot move a container to the shared CPUs; retrying");
                let _ = tokio::time::timeout(RETRY_PAUSE, ctx.cpus_changed.notified()).await;
            }
        }
    }
}

/// `applied` has the cpuset of each container. One that fails does not hold up the others.
async fn share(ctx: &Context, cpus: &Cpus, applied: &mut HashMap<String, String>) -> CriResult<()> {
    let holders = Holders::read(ctx).await?;
    let shared = cpus.shared(&holders);
    applied.retain(|id, cpuset| *cpuset == shared && holders.live.iter().any(|live| live.id == *id));

    let mut result = Ok(());
    for live in holders.live.iter().filter(|live| !live.granted.ids.contains_key(RESOURCE)) {
        if applied.contains_key(&live.id) {
            continue;
        }
        let resources = LinuxContainerResources { cpuset_cpus: shared.clone(), ..Default::default() };
        match ctx.cri.update_resources(&live.id, resources).await {
            Ok(()) => drop(applied.insert(live.id.clone(), shared.clone())),
            Err(error) => result = Err(error),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_cores_come_first_and_single_threads_fill_used_ones() {
        let cores = ["0,4", "1,5", "2,6", "3,7"].map(|core| core.parse::<CpuList>().unwrap().0);
        let cpus = Cpus::new(cores.into(), &Reservation::Count(1));
        let free = cpus.assignable().collect();

        assert_eq!(cpus.reserved, [0].into());
        assert_eq!(cpus.choose(&free, 1), [4]);
        assert_eq!(cpus.choose(&free, 2), [1, 5]);
        assert_eq!(cpus.choose(&free, 5), [1, 5, 2, 6, 4]);
    }

    #[test]
    fn lists_have_ranges() {
        assert_eq!("0-2,7\n".parse(), Ok(CpuList([0, 1, 2, 7].into())));
        assert!(["", "2-1", "a", "0-4000000000"].iter().all(|text| text.parse::<CpuList>().is_err()));
    }
}

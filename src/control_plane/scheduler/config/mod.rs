//! KubeSchedulerConfiguration (`kubescheduler.config.k8s.io/v1`).
//!
//! Every field has its effect, is an error, or gives a warning.

mod args;
mod effective;
mod extenders;
mod field;
mod plugins;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use self::field::{Document, Field, Result};
use super::framework::{FILTERS, Filter, SCORES, Score};
use skiff_base::backoff::Backoff;

pub use args::Args;
pub(crate) use args::Strategy;
pub(crate) use extenders::ExtenderConfig;
pub(crate) use field::Problem;

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
/// The limit of weights and times. Sums of weighted scores then cannot overflow.
const INT32_MAX: i64 = i32::MAX as i64;

#[derive(Debug)]
pub struct Config {
    pub profiles: Vec<Profile>,
    pub extenders: Vec<ExtenderConfig>,
    pub backoff: Backoff,
}

/// How the pods with one `spec.schedulerName` are scheduled.
#[derive(Debug)]
pub struct Profile {
    pub name: String,
    /// Zero chooses one by the size of the cluster.
    pub percentage_of_nodes_to_score: usize,
    pub filters: Vec<&'static Filter>,
    /// With their weights.
    pub scores: Vec<(&'static Score, i64)>,
    pub preempts: bool,
    pub args: Args,
}

/// Fields that concern kube-scheduler as a process.
const IGNORED: &[(&str, &str)] = &[
    ("clientConnection", "the scheduler calls the API inside the server"),
    ("leaderElection", "the scheduler runs on the leader of the servers"),
    ("delayCacheUntilActive", "the scheduler shares the server's cache"),
    ("enableContentionProfiling", "the scheduler has no port"),
    ("enableProfiling", "the scheduler has no port"),
    ("parallelism", "one task evaluates the nodes"),
];

const FIELDS: &[&str] = &[
    "apiVersion",
    "kind",
    "profiles",
    "extenders",
    "percentageOfNodesToScore",
    "podInitialBackoffSeconds",
    "podMaxBackoffSeconds",
];

impl Default for Config {
    fn default() -> Self {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
        Self { profiles: vec![Profile::default()], extenders: Vec::new(), backoff }
    }
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            name: super::NAME.into(),
            percentage_of_nodes_to_score: 0,
            filters: FILTERS.iter().collect(),
            scores: SCORES.iter().map(|score| (score, score.weight)).collect(),
            preempts: true,
            args: Args::default(),
        }
    }
}

impl Config {
    /// Also returns warnings. Reads the certificates of extenders; relative paths start at `folder`.
    pub fn parse(text: &str, folder: &Path) -> Result<(Self, Vec<Problem>)> {
        let document = Document::parse(text)?;
        let config = Self::read(&document.root(), folder)?;
        Ok((config, document.warnings.take()))
    }

    fn read(root: &Field, folder: &Path) -> Result<Self> {
        root.get("kind").one_of(&["KubeSchedulerConfiguration"])?;
        root.get("apiVersion").one_of(&[API_VERSION])?;
        root.only(&FIELDS.iter().copied().chain(IGNORED.iter().map(|(key, _)| *key)).collect::<Vec<_>>())?;
        IGNORED.iter().for_each(|(key, why)| root.get(key).ignore(why));

        let mut config = Self { extenders: extenders::read(&root.get("extenders"), folder)?, ..Self::default() };
        let min = root.get("podInitialBackoffSeconds").number(1..=INT32_MAX, config.backoff.min.as_secs() as i64)?;
        let max = root.get("podMaxBackoffSeconds").number(min..=INT32_MAX, config.backoff.max.as_secs() as i64)?;
        config.backoff = Backoff::new(Duration::from_secs(min as u64), Duration::from_secs(max as u64));

        let percentage = root.get("percentageOfNodesToScore").number(0..=100, 0)?;
        let profiles = root.get("profiles").items()?;
        match profiles.is_empty() {
            true => config.profiles[0].percentage_of_nodes_to_score = percentage as usize,
            false => config.profiles.clear(),
        }
        for field in &profiles {
            let profile = Profile::read(field, profiles.len() == 1, percentage)?;
            if config.profiles.iter().any(|other| other.name == profile.name) {
                return Err(field.get("schedulerName").problem("another profile has this name"));
            }
            config.profiles.push(profile);
        }
        if config.profiles.iter().all(|profile| profile.name != super::NAME) {
            root.get("profiles").warn("none is named default-scheduler, so pods without a schedulerName stay pending");
        }

        for profile in &mut config.profiles {
            let ignored = config.extenders.iter().flat_map(|extender| &extender.ignored_by_scheduler);
            profile.args.ignored_resources.extend(ignored.cloned());
        }
        Ok(config)
    }
}

impl Profile {
    pub(crate) fn has_filter(&self, name: &str) -> bool {
        self.filters.iter().any(|filter| filter.name == name)
    }

    fn read(field: &Field, is_only: bool, percentage: i64) -> Result<Self> {
        field.only(&["schedulerName", "percentageOfNodesToScore", "plugins", "pluginConfig"])?;
        let name = field.get("schedulerName");
        let mut profile = Self {
            name: if is_only && !name.is_set() { super::NAME } else { name.required_text()? }.into(),
            percentage_of_nodes_to_score: field.get("percentageOfNodesToScore").number(0..=100, percentage)? as usize,
            args: Args::read(&field.get("pluginConfig"))?,
            ..Self::default()
        };
        plugins::read(&field.get("plugins"), &mut profile)?;
        Ok(profile)
    }
}

//! The flags for soft eviction, and for when pressure ends.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;

use crate::resources::never_met;
use crate::values::DurationValue;
use skiff_kubelet::evict::signals::{Signal, Threshold};
use skiff_kubelet::evict::thresholds::{Policy, is_off};

#[derive(Debug, Args)]
pub struct EvictionFlags {
    /// Thresholds as in --eviction-hard that evict only when they are met for their grace period
    #[arg(long, value_name = "SIGNAL<QUANTITY", env = "SKIFF_EVICTION_SOFT", value_delimiter = ',')]
    eviction_soft: Vec<Threshold>,
    /// Grace period of each soft threshold, such as memory.available=1m30s
    #[arg(long, value_name = "SIGNAL=DURATION", env = "SKIFF_EVICTION_SOFT_GRACE_PERIOD", value_delimiter = ',',
          value_parser = grace_period)]
    eviction_soft_grace_period: Vec<(&'static Signal, Duration)>,
    /// Longest time to stop for a pod that a soft threshold evicts; -1 is the pod's own
    #[arg(
        long,
        value_name = "SECONDS",
        env = "SKIFF_EVICTION_MAX_POD_GRACE_PERIOD",
        default_value_t = 0,
        allow_negative_numbers = true
    )]
    eviction_max_pod_grace_period: i64,
    /// How much to free beyond a threshold that was met, such as nodefs.available=1Gi
    #[arg(long, value_name = "SIGNAL=QUANTITY", env = "SKIFF_EVICTION_MINIMUM_RECLAIM", value_delimiter = ',',
          value_parser = reclaim)]
    eviction_minimum_reclaim: Vec<Threshold>,
    /// How long a pressure condition of the node outlasts its cause
    #[arg(long, value_name = "DURATION", env = "SKIFF_EVICTION_PRESSURE_TRANSITION_PERIOD", default_value = "5m")]
    eviction_pressure_transition_period: DurationValue,
}

impl EvictionFlags {
    pub fn read(self, warnings: &mut Vec<String>) -> Result<Policy> {
        warnings.extend(never_met("--eviction-soft", &self.eviction_soft));
        let with_grace = |threshold: Threshold| {
            let name = threshold.signal.name;
            let found = self.eviction_soft_grace_period.iter().rfind(|(signal, _)| signal.name == name);
            let (_, grace) =
                found.with_context(|| format!("--eviction-soft needs --eviction-soft-grace-period {name}=DURATION"))?;
            Ok((threshold, *grace))
        };
        Ok(Policy {
            soft: self.eviction_soft.into_iter().filter(|it| !is_off(it)).map(with_grace).collect::<Result<_>>()?,
            soft_grace_seconds: if self.eviction_max_pod_grace_period < 0 {
                i64::MAX
            } else {
                self.eviction_max_pod_grace_period
            },
            reclaim: self.eviction_minimum_reclaim,
            transition: self.eviction_pressure_transition_period.0,
        })
    }
}

fn grace_period(text: &str) -> Result<(&'static Signal, Duration), String> {
    let parts = text.split_once('=').and_then(|(name, period)| Some((Signal::named(name)?, period)));
    let (signal, period) = parts.ok_or("expected SIGNAL=DURATION, such as memory.available=1m30s")?;
    Ok((signal, period.trim().parse::<DurationValue>()?.0))
}

fn reclaim(text: &str) -> Result<Threshold, String> {
    text.replacen('=', "<", 1).parse().map_err(|why: String| why.replace('<', "="))
}

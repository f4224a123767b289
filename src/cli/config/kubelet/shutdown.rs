//! The flags for the time that pods have when the machine shuts down.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;

use crate::values::DurationValue;
use skiff_kubelet::shutdown::periods::Periods;

const CRITICAL_DEFAULT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct ShutdownFlags {
    /// Longest time for all pods to stop when the machine shuts down; 0s leaves them to the init system
    #[arg(long, value_name = "DURATION", env = "SKIFF_SHUTDOWN_GRACE_PERIOD", default_value = "70s")]
    shutdown_grace_period: DurationValue,
    /// The part of it for critical and static pods, which stop last [default: 10s, at most a third]
    #[arg(long, value_name = "DURATION", env = "SKIFF_SHUTDOWN_GRACE_PERIOD_CRITICAL_PODS")]
    shutdown_grace_period_critical_pods: Option<DurationValue>,
    /// Replaces both: groups of pods by their lowest priority, such as 0=60,1000=20
    #[arg(long, value_name = "PRIORITY=SECONDS", env = "SKIFF_SHUTDOWN_GRACE_PERIOD_BY_POD_PRIORITY",
          value_delimiter = ',', value_parser = group)]
    shutdown_grace_period_by_pod_priority: Vec<(i64, Duration)>,
}

impl ShutdownFlags {
    pub fn read(self) -> Result<Periods> {
        if !self.shutdown_grace_period_by_pod_priority.is_empty() {
            return Ok(Periods::by_priority(self.shutdown_grace_period_by_pod_priority));
        }
        let DurationValue(total) = self.shutdown_grace_period;
        let critical =
            self.shutdown_grace_period_critical_pods.map_or(CRITICAL_DEFAULT.min(total / 3), |given| given.0);
        ensure!(
            critical <= total,
            "invalid value for '--shutdown-grace-period-critical-pods': expected at most --shutdown-grace-period"
        );
        Ok(Periods::split(total, critical))
    }
}

fn group(text: &str) -> Result<(i64, Duration), &'static str> {
    let parse = |(priority, secs): (&str, &str)| {
        Some((priority.parse().ok()?, Duration::from_secs(secs.parse::<u32>().ok()?.into())))
    };
    text.split_once('=').and_then(parse).ok_or("expected PRIORITY=SECONDS, such as 1000=20")
}

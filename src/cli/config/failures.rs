//! Flags for how soon a dead machine is noticed, and for what then happens to its pods.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;

use crate::given;
use crate::values::DurationValue;
use skiff_apiserver::admission::TolerationSeconds;

#[derive(Debug, Args)]
#[command(next_help_heading = "Node failures")]
pub struct FailoverFlag {
    /// Start the pods of a dead machine elsewhere, after fencing it; needs three votes
    #[arg(long, env = "SKIFF_FAILOVER")]
    pub failover: bool,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Node failures")]
pub struct FailureFlags {
    /// Time without a heartbeat after which a node is unreachable
    #[arg(long, value_name = "DURATION", env = "SKIFF_NODE_MONITOR_GRACE_PERIOD", default_value = "40s", value_parser = period)]
    pub node_monitor_grace_period: DurationValue,
    /// Time between the leader's probes of the machines on its LAN
    #[arg(long, value_name = "DURATION", env = "SKIFF_NODE_MONITOR_PERIOD", default_value = "1s", value_parser = period)]
    pub node_monitor_period: DurationValue,
    /// Time for which new pods stay on a node that is not ready
    #[arg(long, value_name = "SECONDS", env = "SKIFF_DEFAULT_NOT_READY_TOLERATION_SECONDS",
          default_value_t = TolerationSeconds::default().not_ready)]
    default_not_ready_toleration_seconds: u32,
    /// Time for which new pods stay on a node that is unreachable
    #[arg(long, value_name = "SECONDS", env = "SKIFF_DEFAULT_UNREACHABLE_TOLERATION_SECONDS",
          default_value_t = TolerationSeconds::default().unreachable)]
    default_unreachable_toleration_seconds: u32,
}

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Node failures")]
pub struct NodeFailureFlags {
    /// Send heartbeats at least this often
    #[arg(long, value_name = "DURATION", env = "SKIFF_NODE_STATUS_UPDATE_FREQUENCY", value_parser = period)]
    node_status_update_frequency: Option<DurationValue>,
    /// Watchdog that resets this machine for fail-over [default: the first free one, or softdog]
    #[arg(long, value_name = "FILE", env = "SKIFF_WATCHDOG_DEVICE")]
    pub watchdog_device: Option<PathBuf>,
}

impl FailureFlags {
    pub(crate) fn toleration_seconds(&self) -> TolerationSeconds {
        TolerationSeconds {
            not_ready: self.default_not_ready_toleration_seconds,
            unreachable: self.default_unreachable_toleration_seconds,
        }
    }

    /// `heartbeat_interval` is that of this server's node, if it has one.
    pub(crate) fn check(&self, heartbeat_interval: Option<Duration>, given: &[String]) -> Result<()> {
        let DurationValue(grace) = self.node_monitor_grace_period;
        let DurationValue(period) = self.node_monitor_period;
        ensure!(
            period < grace,
            "--node-monitor-period ({period:?}) has to be shorter than --node-monitor-grace-period ({grace:?})"
        );
        // By default, a node with a longer interval gets a longer grace period.
        if let Some(interval) = heartbeat_interval.filter(|_| given::has(given, "node-monitor-grace-period")) {
            ensure!(
                grace >= interval * 3 / 2,
                "--node-monitor-grace-period ({grace:?}) would make a healthy node unreachable between its heartbeats \
                 (every {interval:?}): raise it to {:?}, or lower --node-status-update-frequency on all nodes",
                interval * 3 / 2
            );
        }
        Ok(())
    }
}

impl NodeFailureFlags {
    /// As upstream, a long period of status updates does not make the heartbeats rarer.
    pub(crate) fn heartbeat_interval(&self, configured: Duration, given: &[String]) -> Result<Duration> {
        let Some(DurationValue(frequency)) = self.node_status_update_frequency else { return Ok(configured) };
        ensure!(
            frequency >= configured || !given::has(given, "heartbeat-interval"),
            "--node-status-update-frequency ({frequency:?}) asks for more heartbeats than --heartbeat-interval \
             ({configured:?}) allows: remove one of them"
        );
        // The node's lease counts in whole seconds.
        Ok(configured.min(Duration::from_secs(frequency.as_secs())))
    }
}

fn period(text: &str) -> Result<DurationValue, &'static str> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);
    text.parse()
        .ok()
        .filter(|DurationValue(period)| allowed.contains(period))
        .ok_or("expected a duration from 1s to 8760h")
}

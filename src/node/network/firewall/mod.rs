//! Finds out whether another program's firewall drops the traffic of pods, and says which command lets it through.
//!
//! skiff cannot override a `drop` of another table, and does not edit others' rules.

mod probe;
mod remedy;

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use tokio::time::{sleep, timeout};

use self::remedy::Firewall;
use crate::cni::config::Network;
use crate::nft::monitor;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;

const REASON: &str = "FirewallDropsPodTraffic";
/// Firewalls load their rules in many steps.
const SETTLE: Duration = Duration::from_secs(3);
/// The kernel does not announce changes of iptables-legacy.
const RECHECK: Duration = Duration::from_secs(600);
const RECHECK_WHILE_BLOCKED: Duration = Duration::from_secs(30);

pub struct Setup {
    pub network: Network,
    pub pod_networks: Vec<IpNet>,
    /// The node's own DNS server.
    pub dns: Option<IpAddr>,
    pub problems: Problems,
}

impl Setup {
    /// Probes whenever the rules of others change, until the scope stops.
    pub fn start(self, scope: &Scope, kernel: monitor::Changes) {
        scope.supervise_with("firewall check", (self, kernel.others), |(setup, changes)| {
            Box::pin(async {
                loop {
                    sleep(SETTLE).await;
                    changes.mark_unchanged();
                    let problem = setup.find_problem().await;
                    let period = if problem.is_some() { RECHECK_WHILE_BLOCKED } else { RECHECK };
                    setup.problems.set(REASON, problem);
                    if let Ok(Err(_)) = timeout(period, changes.changed()).await {
                        sleep(period).await;
                    }
                }
            })
        });
    }

    async fn find_problem(&self) -> Option<String> {
        let firewall = Firewall::of(&nft(&["list", "chains"]).await, has_legacy_tables())?;
        let network = self.network.clone();
        let dns = self.dns;
        match Scope::blocking(move || probe::run(&network, dns)).await {
            Ok(blocked) if blocked.is_empty() => None,
            Ok(blocked) => {
                let remedy = firewall.remedy(&self.pod_networks);
                Some(format!("this machine's firewall drops the traffic of pods {}; {remedy}", blocked.join(" and ")))
            }
            Err(error) => {
                tracing::debug!(error, "cannot test the firewall");
                None
            }
        }
    }
}

/// Judges by the rules alone, for a machine without a running node.
pub async fn suspicion(pod_networks: &[IpNet]) -> Option<String> {
    let rules = nft(&["--terse", "list", "ruleset"]).await;
    let firewall = Firewall::of(&rules, false).filter(|_| remedy::may_drop_pods(&rules, pod_networks))?;
    Some(format!(
        "this machine's firewall has no rule for pods, and may drop their traffic; {}",
        firewall.remedy(pod_networks)
    ))
}

/// Empty without nft or the permission, which other checks report.
async fn nft(arguments: &[&str]) -> String {
    let output = crate::nft::run(arguments, &[]).await;
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

fn has_legacy_tables() -> bool {
    std::fs::read_to_string("/proc/net/ip_tables_names").is_ok_and(|names| names.contains("filter"))
}

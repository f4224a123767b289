//! `skiff check`: examines the configuration and the machine before an installation or upgrade, and changes nothing.
//!
//! An error is something with which skiff cannot work; `skiff install` stops for it. Anything uncertain is a warning.

mod charts;
mod deprecated;
mod joining;
mod kernel_options;
mod machine;
mod policies;
mod ports;
mod reach;
mod running;
mod traefik;
mod versions;

use std::ffi::OsString;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Result, ensure};
use ipnet::IpNet;

use skiff_base::clock::SystemClock;
use skiff_base::problems::Problems;
use skiff_base::telemetry::LogSettings;
use skiff_cluster::join;
use skiff_config::check::CheckFlags;
use skiff_config::{self as config, NodeConfig, ServerConfig, commands::Command};
use skiff_cri::paths::Paths;
use skiff_host::ranges;
use skiff_kubelet::node::{host, kernel};
use skiff_network::firewall;
use skiff_object::Timestamp;
use skiff_runtime::containerd::selinux;
use skiff_runtime::embedded::Usage;
use skiff_volumes::disk::Disk;

#[derive(Debug, PartialEq)]
enum Finding {
    Ok(String),
    Warning(String),
    Error(String),
}

pub async fn run(flags: CheckFlags) -> Result<()> {
    let mut errors = 0;
    for finding in examine(flags.command, flags.allow_unreachable).await {
        let line = match finding {
            Finding::Ok(_) if flags.quiet => continue,
            Finding::Ok(text) => format!("ok:      {text}"),
            Finding::Warning(text) => format!("warning: {text}"),
            Finding::Error(text) => {
                errors += 1;
                format!("error:   {text}")
            }
        };
        writeln!(std::io::stdout(), "{line}")?;
    }
    ensure!(errors == 0, "{errors} of the checks failed");
    Ok(())
}

async fn examine(command: Vec<OsString>, may_wait: bool) -> Vec<Finding> {
    findings_of(command, may_wait).await.unwrap_or_else(|error| {
        let text = format!("{error:#}");
        let cause = text.trim_start_matches("error: ").lines().take_while(|line| !line.is_empty());
        vec![Finding::Error(cause.map(str::trim).collect::<Vec<_>>().join(" "))]
    })
}

/// Fails if the configuration is invalid.
async fn findings_of(command: Vec<OsString>, may_wait: bool) -> Result<Vec<Finding>> {
    Ok(match config::parse(["skiff".into()].into_iter().chain(command))? {
        Command::Server(flags) => {
            let config = flags.read()?;
            let mut findings = common(&config.data_dir, &config.log);
            findings.push(ports::check(SocketAddr::new(config.bind_address, config.port), "--https-listen-port"));
            if config.run_node && !config.witness {
                findings.extend(node(&config.data_dir, &config.node));
                findings.extend(host(&config.data_dir, &config.network.cluster_cidrs).await);
                findings.extend(ranges_in_use(&config).await);
                findings.extend(reach::of_strangers(&config.data_dir, &config.node, &config.network).await);
                findings.extend(kubelet_address(&config.node));
            }
            findings.extend(joining::of_server(&config, may_wait).await);
            findings.extend(versions::of_server(&config).await);
            findings.extend(deprecated::check(&config.kubeconfig).await);
            findings.extend(policies::check(&config).await);
            findings.extend(traefik::check(&config).await);
            findings.extend(charts::check(&config).await);
            findings.extend(reach::of_public_nodes(&config).await);
            findings
        }
        Command::Agent(flags) => {
            let config = flags.read()?;
            let mut findings = common(&config.data_dir, &config.log);
            findings.extend(node(&config.data_dir, &config.node));
            findings.extend(host(&config.data_dir, &join::agent::pod_networks(&config.data_dir)).await);
            if let Some(network) = join::agent::network(&config.data_dir) {
                findings.extend(reach::of_strangers(&config.data_dir, &config.node, &network).await);
            }
            findings.push(joining::of_agent(&config, may_wait).await);
            findings.extend(versions::of_follower(&config.server).await);
            findings
        }
        _ => vec![Finding::Error("expected `server` or `agent`".into())],
    })
}

fn common(data_dir: &Path, log: &LogSettings) -> Vec<Finding> {
    let mut findings = vec![Finding::Ok("the configuration is valid".into())];
    findings.extend(log.warnings.iter().cloned().map(Finding::Warning));
    findings.extend(skiff_host::format::check(data_dir).err().map(|error| Finding::Error(format!("{error:#}"))));
    let existing = data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(data_dir);
    findings.extend(match nix::unistd::access(existing, nix::unistd::AccessFlags::W_OK) {
        Ok(()) => Disk::of(existing).map(|disk| machine::disk(existing, &disk)),
        Err(error) => Some(Finding::Error(format!(
            "cannot write to {}: {}; run as root, or set --data-dir",
            existing.display(),
            error.desc()
        ))),
    });
    findings.push(machine::clock(Timestamp::from_nanos(SystemClock::shared().wall_nanos())));
    findings
}

fn node(data_dir: &Path, config: &NodeConfig) -> Vec<Finding> {
    let address = config.kubelet_address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let mut findings = vec![ports::check((address, config.kubelet_port).into(), "--kubelet-port")];
    findings.extend(machine::kernel(Path::new("/")));
    findings.push(machine::replicated_volumes());
    if config.kubelet.protects_kernel_defaults {
        let problem = kernel::protection_problem(Path::new(kernel::ROOT));
        findings.extend(problem.map(|why| Finding::Warning(format!("the node will start no pods because of {why}"))));
    }

    let runtime = skiff_host::machine::runtime_request(data_dir, config);
    let usage = runtime.usage();
    findings.push(match usage {
        Usage::Nothing => machine::program("nft", "nftables"),
        Usage::All | Usage::OnlyNft => machine::embedded_runtime(&runtime, usage),
    });
    if runtime.runs_containerd && usage != Usage::All {
        findings.extend(["containerd", "runc"].map(|name| machine::program(name, name)));
        findings.extend(selinux::problem().map(Finding::Warning));
    }
    if runtime.runs_containerd {
        findings.extend(machine::default_runtime(data_dir, config, usage));
        findings.extend(machine::shim(data_dir, config, usage));
    }
    findings
}

fn kubelet_address(node: &NodeConfig) -> Option<Finding> {
    let address = node.kubelet_address.filter(|address| node.ips.first() != Some(address))?;
    Some(Finding::Warning(format!(
        "the kubelet listens only on --bind-address {address}, so Prometheus and other nodes do not reach it at the node's \
         address; if they need to, give --node-ip and --bind-address the same value"
    )))
}

/// A node that joins learns its ranges only when it starts.
async fn ranges_in_use(config: &ServerConfig) -> Option<Finding> {
    let cluster = ranges::configured_cluster(config)?;
    let refusal = ranges::check(&config.data_dir, &config.network, cluster).await.err()?;
    Some(Finding::Error(refusal.to_string()))
}

/// What a running node has found, and what can be told without one.
async fn host(data_dir: &Path, pod_networks: &[IpNet]) -> Vec<Finding> {
    let mut problems = Problems::read(&Paths::of(data_dir).run);
    // The findings about the node have these already.
    problems.remove(host::CGROUPS_MISSING);
    problems.remove(selinux::CONFINES_CONTAINERD);

    let mut problems: Vec<String> = problems.into_values().collect();
    if problems.is_empty() {
        problems.extend(firewall::suspicion(pod_networks).await);
    }
    problems.into_iter().map(Finding::Warning).collect()
}

//! The steps, their order, and what each needs.

use super::machine::Machine;
use super::{cluster, container, containment, edge, embedded, node, offline, recovery, release, steps, storage};

pub struct Step {
    pub name: &'static str,
    pub run: fn(&Machine),
    /// Earlier steps of its scenario, whose results it uses.
    needs: &'static [&'static str],
}

/// Each scenario can begin on a new machine.
pub const SCENARIOS: &[&[Step]] = &[
    &[
        step("install", steps::install, &[]),
        step("service", steps::service, &["install"]),
        step("host_port", steps::host_port, &["service"]),
        step("limits", steps::limits, &["install"]),
        step("out_of_memory", steps::out_of_memory, &["install"]),
        step("restart", steps::restart, &["service"]),
        step("cgroupfs", steps::cgroupfs, &["service"]),
        step("runtimes", steps::runtimes, &["service"]),
        step("join", cluster::join, &["install"]),
        step("forgotten_token", cluster::forgotten_token, &["join"]),
        step("spread", cluster::spread, &["service", "join"]),
        step("from_outside", cluster::from_outside, &["spread"]),
        step("policy", cluster::policy, &["spread"]),
        step("replace", cluster::replace, &["from_outside"]),
        step("host_gateway", cluster::host_gateway, &["replace"]),
        step("wireguard", cluster::wireguard, &["replace"]),
        step("leave", cluster::leave, &["replace"]),
        step("uninstall", steps::uninstall, &["service"]),
    ],
    &[
        step("download", release::download, &[]),
        step("power_cut", release::power_cut, &["download"]),
        step("plan", release::plan, &["download"]),
        step("failed_plan", release::failed_plan, &["plan"]),
        step("downgrade", release::downgrade, &["plan"]),
        step("uninstall_release", steps::uninstall, &["download"]),
    ],
    &[
        step("embedded_site", embedded::publish, &[]),
        step("embedded_switch", embedded::switch, &["embedded_site"]),
        // Before the steps that remove the containerd and runc that Docker needs.
        step("embedded_docker", embedded::beside_docker, &["embedded_site"]),
        step("embedded_script", embedded::by_script, &["embedded_site"]),
        step("embedded_drop_in", embedded::drop_in, &["embedded_site"]),
        step("embedded_power_cut", embedded::power_cut, &["embedded_site"]),
        step("embedded_rpm", embedded::by_rpm, &["embedded_site"]),
        step("embedded_openrc", embedded::under_openrc, &["embedded_site"]),
        step("embedded_package", embedded::by_package, &["embedded_site"]),
    ],
    &[step("offline", offline::install, &[]), step("uninstall_offline", offline::uninstall, &["offline"])],
    &[
        step("recovery_cluster", recovery::cluster, &[]),
        step("upgrade_agent", recovery::upgrade_agent, &["recovery_cluster"]),
        step("full_disk", recovery::full_disk, &["recovery_cluster"]),
        step("lost_server", recovery::lost_server, &["recovery_cluster"]),
    ],
    &[
        step("storage", storage::install, &[]),
        step("storage_shared", storage::shared, &["storage"]),
        step("storage_refusals", storage::refusals, &["storage_shared"]),
        step("storage_quota", storage::quota, &["storage"]),
        step("storage_dirty_pages", storage::dirty_pages, &["storage"]),
        step("storage_power_cut", storage::power_cut, &["storage_shared"]),
        step("storage_dead_server", storage::dead_server, &["storage_power_cut"]),
        step("uninstall_storage", storage::uninstall, &["storage_power_cut"]),
    ],
    &[
        step("children", containment::install, &[]),
        step("children_restart", containment::restart, &["children"]),
        step("children_upgrade", containment::upgrade, &["children"]),
        step("children_rollback", containment::rollback, &["children"]),
        step("watchdog", containment::watchdog, &["children"]),
        step("hostile_clients", containment::hostile_clients, &["children"]),
        step("uninstall_children", containment::uninstall, &["children"]),
    ],
    &[
        step("edge", edge::install, &[]),
        step("edge_outage", edge::outage, &["edge"]),
        step("edge_poor_link", edge::poor_link, &["edge"]),
        step("edge_uninstall", edge::uninstall, &["edge"]),
    ],
    &[step("container_image", container::run, &[])],
    &[
        step("node", node::install, &[]),
        step("node_serial_device", node::serial_device, &["node"]),
        step("node_poweroff", node::poweroff, &["node"]),
    ],
];

/// The steps with these names and those that they need, or all without names, from the first whose name begins with `from`.
pub fn choose(names: &[String], from: &str) -> Vec<&'static str> {
    let all = || SCENARIOS.iter().copied().flatten();
    let known: Vec<&str> = all().map(|step| step.name).collect();

    let mut wanted: Vec<&str> = names.iter().map(String::as_str).collect();
    // Backwards, so that one pass also finds the needs of needs.
    for step in all().rev() {
        if wanted.contains(&step.name) {
            wanted.extend(step.needs);
        }
    }
    for name in &wanted {
        assert!(known.contains(name), "no step is called {name}; the steps are {}", known.join(", "));
    }

    let remaining = known.into_iter().skip_while(|name| !name.starts_with(from));
    let chosen: Vec<_> = remaining.filter(|name| names.is_empty() || wanted.contains(name)).collect();
    assert!(!chosen.is_empty(), "SKIFF_VM_FROM={from} leaves no step to run");
    chosen
}

const fn step(name: &'static str, run: fn(&Machine), needs: &'static [&'static str]) -> Step {
    Step { name, run, needs }
}

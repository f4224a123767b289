//! The names of a node's links and nftables tables.

use super::overlay::LinkNames;

#[derive(Clone)]
pub struct KernelNames {
    pub bridge: String,
    pub tunnels: LinkNames,
    /// Of Services, in the families `ip` and `ip6`.
    pub table: String,
    /// The tables of NetworkPolicies have this name, in the families `inet` and `bridge`.
    pub policy_table: String,
    /// The tables against machines outside of the cluster have this name, in the families `ip` and `ip6`.
    pub boundary_table: String,
    /// The table for the links of replicated volumes has this name, in the family `inet`.
    pub replication_table: String,
}

impl KernelNames {
    /// `instance` tells several nodes on one machine apart.
    pub fn of(instance: Option<&str>) -> Self {
        let table = instance.map_or("skiff".into(), |instance| format!("skiff-{instance}"));
        Self {
            bridge: format!("skiff{}", instance.unwrap_or("0")),
            tunnels: LinkNames::new(instance.unwrap_or_default()),
            policy_table: format!("{table}-policy"),
            boundary_table: format!("{table}-boundary"),
            replication_table: format!("{table}-replication"),
            table,
        }
    }
}

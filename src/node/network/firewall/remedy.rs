//! Recognizes a firewall in the output of `nft list`, and knows its commands. Pure.

use ipnet::IpNet;

#[derive(Debug, PartialEq, Eq)]
pub enum Firewall {
    Ufw,
    Firewalld,
    Docker,
    Iptables,
    /// With the family and name of its table.
    Nftables(String),
}

/// The lines of other programs' tables, each with its table.
fn foreign_lines(rules: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut table = "";
    let lines = rules.lines().map(move |line| {
        table = line.strip_prefix("table ").and_then(|rest| rest.split(" {").next()).unwrap_or(table);
        (table, line.trim())
    });
    lines.filter(|(table, _)| !table.contains(" skiff"))
}

impl Firewall {
    /// `None` if nothing else filters the packets of pods.
    pub fn of(rules: &str, has_legacy_tables: bool) -> Option<Self> {
        let is_filter =
            |line: &str| line.starts_with("type filter hook input") || line.starts_with("type filter hook forward");
        let has = |text: &str| foreign_lines(rules).any(|(_, line)| line.contains(text));
        let Some((table, _)) =
            foreign_lines(rules).filter(|(_, line)| is_filter(line)).max_by_key(|(_, line)| line.contains("drop"))
        else {
            return has_legacy_tables.then_some(Self::Iptables);
        };
        Some(match table {
            _ if has("chain ufw-user-input") => Self::Ufw,
            _ if has("table inet firewalld") => Self::Firewalld,
            _ if has("chain DOCKER-USER") => Self::Docker,
            "ip filter" | "ip6 filter" => Self::Iptables,
            table => Self::Nftables(table.to_owned()),
        })
    }

    pub fn remedy(&self, pod_networks: &[IpNet]) -> String {
        let command = |network: &IpNet| {
            let (iptables, ip) = if network.addr().is_ipv4() { ("iptables", "ip") } else { ("ip6tables", "ip6") };
            let forward = |chain| {
                format!("{iptables} -I {chain} -s {network} -j ACCEPT && {iptables} -I {chain} -d {network} -j ACCEPT")
            };
            match self {
                Self::Ufw => format!(
                    "ufw allow from {network} && ufw route allow from {network} && ufw route allow to {network}"
                ),
                Self::Firewalld => {
                    format!("firewall-cmd --permanent --zone=trusted --add-source={network} && firewall-cmd --reload")
                }
                Self::Docker => forward("DOCKER-USER"),
                Self::Iptables => format!("{iptables} -I INPUT -s {network} -j ACCEPT && {}", forward("FORWARD")),
                Self::Nftables(_) => format!("{ip} saddr {network} accept; {ip} daddr {network} accept"),
            }
        };
        let commands: Vec<String> = pod_networks.iter().map(command).collect();
        match self {
            Self::Ufw | Self::Firewalld => format!("run `{}`", commands.join(" && ")),
            Self::Docker | Self::Iptables => format!("run `{}`, also at each boot", commands.join(" && ")),
            Self::Nftables(table) => format!(
                "put `{}` first in the input and forward chains of the nftables table {table}",
                commands.join("; ")
            ),
        }
    }
}

/// Whether a whole ruleset drops by default, and mentions neither the pods' networks nor their bridge.
pub fn may_drop_pods(rules: &str, pod_networks: &[IpNet]) -> bool {
    let has = |text: &str| foreign_lines(rules).any(|(_, line)| line.contains(text));
    let knows_pods = has("\"skiff") || pod_networks.iter().all(|network| has(&network.to_string()));
    (has("policy drop") || has("table inet firewalld")) && !knows_pods
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "table ip skiff {\n chain a {\n type filter hook input priority -1; policy accept;\n ip saddr 10.42.0.0/16\n }\n}\n";

    fn rules(table: &str, rest: &str) -> String {
        format!(
            "{OWN}table {table} {{\n chain FORWARD {{\n type filter hook forward priority filter; policy drop;\n }}\n {rest}\n}}\n"
        )
    }

    #[test]
    fn a_firewall_is_known_by_its_chains() {
        assert_eq!((Firewall::of(OWN, false), Firewall::of(OWN, true)), (None, Some(Firewall::Iptables)));
        assert_eq!(Firewall::of(&rules("ip filter", "chain DOCKER-USER {"), false), Some(Firewall::Docker));
        assert_eq!(Firewall::of(&rules("ip filter", "chain ufw-user-input {"), false), Some(Firewall::Ufw));
        assert_eq!(Firewall::of(&rules("inet mine", ""), false), Some(Firewall::Nftables("inet mine".into())));
    }

    #[test]
    fn only_a_rule_of_the_firewall_itself_ends_the_suspicion() {
        let pods = ["10.42.0.0/16".parse().unwrap()];
        assert!(may_drop_pods(&rules("ip filter", ""), &pods));
        assert!(
            !may_drop_pods(&rules("ip filter", "ip saddr 10.42.0.0/16 accept"), &pods) && !may_drop_pods(OWN, &pods)
        );
    }
}

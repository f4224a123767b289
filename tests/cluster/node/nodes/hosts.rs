//! A machine on which other programs change the firewall.

use super::csi::field;
use super::site::Site;

const LOOKUP: &str = "timeout 2 nslookup -type=a kubernetes.default.svc.cluster.local. | grep -c 'Address: 10.43.0.1$'";

#[test]
fn flushed_rules_return_and_a_foreign_drop_is_reported_until_its_remedy_is_applied() {
    let site = Site::start(0, &[]);
    let nft = |script: &str| assert!(site.command(1, "nft").arg(script).status().unwrap().success());
    let problem = |site: &Site| field(site, "node/n1", ".status.conditions[?(@.type=='HostProblem')].message");
    site.run_pod("client", "n1", "sleep 9999");
    for flush in ["flush ruleset", "flush table ip $table"] {
        site.wait("DNS", |site| site.exec("client", LOOKUP) == "1");
        let tables = site.output(1, "nft", "list tables ip");
        nft(&flush.replace("$table", tables.rsplit(' ').next().unwrap()));
    }
    site.wait("DNS", |site| site.exec("client", LOOKUP) == "1");

    nft("table inet mine { chain input { type filter hook input priority 0; policy drop; iifname lo accept; }; \
         chain forward { type filter hook forward priority 0; policy drop; }; }");
    site.wait("the condition", |site| problem(site).contains("(input) and to each other (forward)"));
    let message = problem(&site);
    let rules = message.split('`').nth(1).unwrap().split("; ");
    for rule in rules {
        nft(&format!("insert rule inet mine input {rule}; insert rule inet mine forward {rule}"));
    }
    site.wait("its end", |site| !problem(site).contains("firewall"));
    assert_eq!(site.exec("client", LOOKUP), "1");
}

#[test]
fn forwarding_is_enabled_again_after_another_program_disables_it() {
    const PARAMETER: &str = "/proc/sys/net/ipv4/ip_forward";
    let site = Site::start(0, &[]);
    site.wait("forwarding", |site| site.output(1, "cat", PARAMETER) == "1");

    assert!(site.command(1, "sh").args(["-c", &format!("echo 0 >{PARAMETER}")]).status().unwrap().success());
    site.wait("forwarding", |site| site.output(1, "cat", PARAMETER) == "1");
}

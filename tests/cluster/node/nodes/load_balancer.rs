//! Services of type LoadBalancer, as a client in the nodes' network sees them. Steps of the dual-stack test.

use super::site::{Site, mac};

pub const POOL: &str = "--servicelb-pool=lan=192.0.2.200-192.0.2.209,lan=2001:db8::200";
/// Addresses from the pool, and their URLs.
const ADDRESSES: [(&str, &str); 2] =
    [("192.0.2.200", "http://192.0.2.200"), ("2001:db8::200", "http://[2001:db8::200]")];

fn wait_for_addresses(site: &Site, expected: &str) {
    let line = "get service web -o jsonpath={.status.loadBalancer.ingress[*].ip}";
    site.wait(&format!("the addresses {expected}"), |site| site.kubectl(line) == expected);
}

pub fn nodes_lend_their_addresses(site: &Site) {
    site.kubectl(r#"patch service web -p {"spec":{"type":"LoadBalancer"}}"#);
    wait_for_addresses(site, "192.0.2.1 192.0.2.2 2001:db8::1 2001:db8::2");
    for (url, node) in [("http://192.0.2.1", "n2"), ("http://[2001:db8::2]", "n1")] {
        site.wait("an answer from the other node", |site| site.curl(url) == node);
    }
    site.kubectl("label node n2 svccontroller.k3s.cattle.io/enablelb=true");
    wait_for_addresses(site, "192.0.2.2 2001:db8::2");
    site.wait("n1 to close the port", |site| site.curl("http://192.0.2.1").is_empty());
}

pub fn pool_addresses_fail_over(site: &Site) {
    site.kubectl(r#"patch service web -p {"spec":{"externalTrafficPolicy":"Local"}}"#);
    site.kubectl("annotate service web skiff.io/address-pool=lan");
    wait_for_addresses(site, "192.0.2.200 2001:db8::200");
    for (ip, url) in ADDRESSES {
        site.wait("an answer from the holder", |site| site.curl(url) == format!("n{}", site.holder(ip)));
        let failed = site.holder(ip);
        let other = 3 - failed;
        site.set_connected(failed, false);
        // The client sends nothing, so only an announcement can change its cache.
        let cached = format!("neighbour show {ip}");
        site.wait(&format!("the failover of {ip}"), |site| site.output("lan", "ip", &cached).contains(&mac(other)));
        site.wait("an answer from the new holder", |site| site.curl(url) == format!("n{other}"));
        site.set_connected(failed, true);
    }
    site.kubectl("label node n1 node.kubernetes.io/exclude-from-external-load-balancers=");
    site.wait("n2 to hold both", |site| {
        ADDRESSES.iter().all(|(ip, url)| site.holders(ip) == [2] && site.curl(url) == "n2")
    });
    assert_eq!(site.kubectl("get node n2 -o jsonpath={.status.addresses[*].address}"), "192.0.2.2 2001:db8::2 n2");
    site.kubectl(r#"patch service web -p {"spec":{"type":"NodePort"}}"#);
    site.wait("the addresses to be released", |site| ADDRESSES.iter().all(|(ip, _)| site.holders(ip).is_empty()));
    site.wait("the condition to be removed", |site| {
        !site.kubectl("get service web -o jsonpath={.status}").contains("skiff.io")
    });
}

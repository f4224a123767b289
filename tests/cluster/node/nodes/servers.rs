//! The virtual IP of the control plane, servers whose address changes, and nodes of an external cloud controller.

use serde_json::{Value, json};

use super::site::Site;

const VIP: &str = "192.0.2.100";

pub fn wait_for_endpoints(site: &Site, expected: &[&str]) {
    site.wait(&format!("the API endpoints {expected:?}"), |site| {
        let line = "get endpointslice kubernetes -o jsonpath={.endpoints[*].addresses[0]}";
        let text = site.try_kubectl(line).unwrap_or_default();
        let mut addresses: Vec<&str> = text.split(' ').collect();
        addresses.sort_unstable();
        addresses == expected
    });
}

#[test]
fn a_healthy_server_holds_the_virtual_ip() {
    let flags = ["--disable-agent", "--control-plane-vip", VIP];
    let mut site = Site::with_server(&flags);
    for _ in 0..2 {
        let number = site.join("server", &flags);
        site.wait("another server", |site| site.is_api_at(&format!("192.0.2.{number}")));
    }
    wait_for_endpoints(&site, &["192.0.2.1", "192.0.2.2", "192.0.2.3"]);
    site.wait("the API at the virtual IP", |site| site.is_api_at(VIP));

    let isolated = site.holder(VIP);
    site.set_connected(isolated, false);
    site.wait("another server to take over", |site| site.holders(VIP).iter().any(|holder| *holder != isolated));
    site.wait("the server without a leader to give up", |site| !site.holders(VIP).contains(&isolated));
    site.wait("the API at the virtual IP", |site| site.is_api_at(VIP));

    // It comes back with another address. Without it, there is no majority after the next failure.
    site.set_address(isolated, 50);
    site.set_connected(isolated, true);
    site.wait("a certificate for the new address", |site| site.is_api_at("192.0.2.50"));
    let killed = site.holder(VIP);
    site.kill(killed);
    site.wait("the address of a killed server to expire", |site| !site.holders(VIP).contains(&killed));
    let write =
        format!("--server=https://{VIP}:6443 --request-timeout=10s label --overwrite namespace default written=yes");
    site.wait("a write through the virtual IP", |site| site.try_kubectl(&write).is_ok());
}

/// The test makes the changes that a cloud controller manager makes.
#[test]
fn a_cloud_controller_initializes_the_node() {
    let mut site = Site::start(0, &["--cloud-provider=external", "--provider-id=test://n1", "--node-ip=192.0.2.1"]);
    let read = |site: &Site| -> Value {
        serde_json::from_str(&site.try_kubectl("get node n1 -o json").unwrap_or_default()).unwrap_or_default()
    };
    let node = read(&site);
    assert_eq!(node["spec"]["providerID"], "test://n1");
    assert_eq!(node["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"], "192.0.2.1");

    let addresses =
        json!([{"type": "InternalIP", "address": "192.0.2.1"}, {"type": "ExternalIP", "address": "192.0.2.77"}]);
    site.wait("the pod network", |site| read(site).to_string().contains("PodNetworkIsUp"));
    site.wait("a status update", |site| {
        let mut node = read(site);
        node["status"]["addresses"] = addresses.clone();
        let node = node.to_string().replace("PodNetworkIsUp", "RouteCreated");
        site.kubectl_with(&["replace", "--raw", "/api/v1/nodes/n1/status", "-f", "-"], Some(&node)).is_ok()
    });
    site.kubectl("taint node n1 node.cloudprovider.kubernetes.io/uninitialized:NoSchedule-");

    site.kill(1);
    site.configure(1, "--kubelet-port=10251");
    site.launch(1);
    site.wait("the kubelet's next status", |site| {
        read(site)["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"] == 10251
    });
    let node = read(&site);
    assert_eq!(node["status"]["addresses"], addresses);
    assert!(node.to_string().contains("RouteCreated") && !node.to_string().contains("uninitialized"), "{node}");
}

#[test]
fn a_deleted_server_returns_with_a_restart_and_loses_its_vote_when_it_stops() {
    let voters = |site: &Site| {
        site.try_kubectl("get --raw /v1-skiff/members").unwrap_or_default().matches("\"isVoter\":true").count()
    };
    let mut site = Site::with_server(&["--disable-agent"]);
    site.join("server", &["--disable-agent"]);
    site.wait("two voters", |site| voters(site) == 2);
    let third = site.join("server", &[]);
    site.wait("three voters and a node", |site| voters(site) == 3 && site.ready_nodes() == 1);

    site.kubectl("delete node n3");
    site.wait("the node to notice", |site| {
        std::fs::read_to_string(site.log(third)).unwrap().contains("the Node n3 was deleted")
    });
    assert!(site.try_kubectl("get node n3").is_err());
    assert_eq!(voters(&site), 3);

    site.kill(third);
    site.launch(third);
    site.wait("the node to register again", |site| site.ready_nodes() == 1);

    site.kill(third);
    site.wait("the deletion", |site| site.try_kubectl("delete node n3").is_ok());
    site.wait("the vote to go", |site| voters(site) == 2);
}

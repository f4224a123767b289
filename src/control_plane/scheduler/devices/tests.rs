//! Tests of scheduling with ResourceClaims.

use expect_test::{Expect, expect};
use serde_json::{Value, json};

use super::extended::{Backed, NewClaim};
use crate::tests::placements;
use skiff_controllers::testing::snapshot;
use skiff_object::view::Pod;

const CLUSTER: &str = r#"
    node n1 status.allocatable={"pods":"10"}
    node n2 status.allocatable={"pods":"10","a.io/gpu":"1"}
    deviceclass gpu spec.extendedResourceName=a.io/gpu spec.selectors=[{"cel":{"expression":"device.driver=='d.io'"}}]
"#;

/// The only slice of a pool with the name of the node.
fn slice(node: &str, devices: Value) -> String {
    let pool = json!({"name": node, "resourceSliceCount": 1});
    format!("resourceslice {node} spec.driver=d.io spec.nodeName={node} spec.pool={pool} spec.devices={devices}")
}

fn request(name: &str, mut more: Value) -> Value {
    more["deviceClassName"] = "gpu".into();
    json!({"name": name, "exactly": more})
}

fn selecting(expression: &str) -> Value {
    json!({"selectors": [{"cel": {"expression": expression}}]})
}

fn user(pod: &str, claim: &str) -> String {
    format!(r#"pod {pod} spec.resourceClaims=[{{"name":"c","resourceClaimName":"{claim}"}}]"#)
}

/// A pod with a claim of its name. `more` are further fields of the claim.
fn pod(name: &str, requests: Value, more: &str) -> String {
    format!("{}\n resourceclaim {name} spec.devices.requests={requests} {more}", user(name, name))
}

fn one(name: &str) -> String {
    pod(name, json!([request("r", json!({}))]), "")
}

#[track_caller]
fn check(objects: &[String], expect: Expect) {
    let placed = placements(&format!("{CLUSTER}{}", objects.join("\n")));
    let brief = |line: &str| {
        let line = line.split(" no new claims").next().and_then(|line| line.split(" deallocation").next()).unwrap();
        format!("{}\n", line.replace("0/2 nodes are available: ", ""))
    };
    expect.assert_eq(&placed.lines().map(brief).collect::<String>());
}

#[test]
fn no_device_is_given_twice_except_to_administrators() {
    let has_a = r#"resourceclaim old status.allocation.devices.results=[{"driver":"d.io","pool":"n1","device":"a"}]"#;
    let admin = pod("z", json!([request("r", json!({"adminAccess": true, "allocationMode": "All"}))]), "");
    let devices = slice("n1", json!([{"name": "a"}, {"name": "b"}]));
    check(
        &[devices, has_a.into(), one("p"), one("q"), user("r", "p"), admin],
        expect![[r#"
        p → n1
          r takes b
        q: 2 cannot allocate all claims.
        r: resource claim p is in the process of being allocated.
        z → n1
          r takes a
          r takes b
    "#]],
    );
}

#[test]
fn a_request_for_all_devices_does_not_settle_for_the_free_ones() {
    let all = |name| pod(name, json!([request("r", json!({"allocationMode": "All"}))]), "");
    check(
        &[slice("n1", json!([{"name": "a"}, {"name": "b"}])), one("p"), all("q")],
        expect![[r#"
        p → n1
          r takes a
        q: 2 cannot allocate all claims.
    "#]],
    );
}

#[test]
fn selectors_see_attributes_and_capacities_by_domain() {
    let device = |name, version| json!({"name": name, "attributes": {"v": {"version": version}}, "capacity": {"x.io/memory": {"value": "8Gi"}}});
    let by = |name, expression| pod(name, json!([request("r", selecting(expression))]), "");
    check(
        &[
            slice("n1", json!([device("old", "1.9.0"), device("new", "1.10.0"), device("third", "1.0.0")])),
            by("p", "device.attributes['d.io'].v.isGreaterThan(semver('1.9.5'))"),
            by("q", "device.capacity['x.io'].memory==quantity('8192Mi')&&!has(device.attributes['none.io'].v)"),
            by("r", "device.attributes['d.io'].missing"),
        ],
        expect![[r#"
            p → n1
              r takes new
            q → n1
              r takes old
            r: claim r: selector #0: CEL runtime error: no such key: missing.
        "#]],
    );
}

#[test]
fn constraints_make_the_search_go_back() {
    let on = |name, numa| json!({"name": name, "attributes": {"numa": {"int": numa}}});
    let devices = slice("n1", json!([on("a", 0), on("b", 1), on("c", 1), on("d", 0), {"name": "e"}, on("f", 2)]));
    let two = |name, kind: &str| {
        let constraint = format!(r#"spec.devices.constraints=[{{"{kind}":"d.io/numa"}}]"#);
        pod(name, json!([request("x", json!({})), request("y", json!({}))]), &constraint)
    };
    check(
        &[devices, two("p", "matchAttribute"), two("q", "distinctAttribute"), two("r", "distinctAttribute")],
        expect![[r#"
        p → n1
          x takes a
          y takes d
        q → n1
          x takes b
          y takes f
        r: 2 cannot allocate all claims.
    "#]],
    );
}

#[test]
fn the_node_with_the_earlier_alternative_wins() {
    let sub = |name, count| json!({"name": name, "deviceClassName": "gpu", "count": count});
    let either = |name| pod(name, json!([{"name": "r", "firstAvailable": [sub("two", 2), sub("one", 1)]}]), "");
    let slices = [slice("n1", json!([{"name": "a"}])), slice("n2", json!([{"name": "b"}, {"name": "c"}]))];
    check(
        &[slices, [either("p"), either("q")]].concat(),
        expect![[r#"
        p → n2
          r/two takes b
          r/two takes c
        q → n1
          r/one takes a
    "#]],
    );
}

#[test]
fn shares_are_rounded_up_and_end_with_the_capacity() {
    let policy = json!({"default": "1Gi", "validRange": {"min": "1Gi", "step": "1Gi"}});
    let device = json!({"name": "a", "allowMultipleAllocations": true, "capacity": {"m": {"value": "4Gi", "requestPolicy": policy}}});
    let of = |name, amount| pod(name, json!([request("r", json!({"capacity": {"requests": {"m": amount}}}))]), "");
    check(
        &[slice("n1", json!([device])), of("p", "1500Mi"), of("q", "3Gi"), one("r"), of("s", "1"), one("t")],
        expect![[r#"
        p → n1
          r takes a 2Gi
        q: 2 cannot allocate all claims.
        r → n1
          r takes a 1Gi
        s → n1
          r takes a 1Gi
        t: 2 cannot allocate all claims.
    "#]],
    );
}

#[test]
fn partitions_of_one_device_share_its_counters() {
    let part = |name, amount| json!({"name": name, "consumesCounters": [{"counterSet": "s", "counters": {"m": {"value": amount}}}]});
    let devices = slice("n1", json!([part("half1", "1"), part("whole", "2"), part("half2", "1")]))
        + " spec.pool.resourceSliceCount=2";
    let counters =
        r#"resourceslice c spec.driver=d.io spec.nodeName=n1 spec.pool={"name":"n1","resourceSliceCount":2}"#;
    let counters = format!(r#"{counters} spec.sharedCounters=[{{"name":"s","counters":{{"m":{{"value":"2"}}}}}}]"#);

    check(
        &[devices.clone(), counters.clone(), one("p"), one("q"), one("r")],
        expect![[r#"
        p → n1
          r takes half1
        q → n1
          r takes half2
        r: 2 cannot allocate all claims.
    "#]],
    );
    check(
        &[devices.clone(), counters, pod("p", json!([request("r", json!({"count": 2}))]), "")],
        expect![[r#"
        p → n1
          r takes half1
          r takes half2
    "#]],
    );
    // The pool is incomplete.
    check(
        &[devices, one("p")],
        expect![[r#"
        p: 2 cannot allocate all claims.
    "#]],
    );
}

#[test]
fn tainted_devices_need_a_toleration() {
    let devices = json!([{"name": "a", "taints": [{"key": "k", "effect": "NoSchedule"}]}]);
    let tolerant = pod("q", json!([request("r", json!({"tolerations": [{"operator": "Exists"}]}))]), "");
    check(
        &[slice("n1", devices), one("p"), tolerant],
        expect![[r#"
        p: 2 cannot allocate all claims.
        q → n1
          r takes a
    "#]],
    );
}

#[test]
fn a_hopeless_search_is_cut_short() {
    let devices: Vec<Value> = (0..31).map(|index| json!({"name": format!("d{index}")})).collect();
    let requests: Vec<Value> = (0..32).map(|index| request(&format!("r{index}"), json!({}))).collect();
    let counted = pod("q", json!([request("r", json!({"count": 32}))]), "");
    check(
        &[slice("n1", devices.into()), pod("p", requests.into(), ""), counted],
        expect![[r#"
        p: 1 cannot allocate all claims, 1 gave up allocating devices: the claims allow too many combinations.
        q: 2 cannot allocate all claims.
    "#]],
    );
}

#[test]
fn an_unused_allocation_on_another_node_is_given_up() {
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["gone"]}]});
    let claim = format!("resourceclaim c status.allocation.nodeSelector.nodeSelectorTerms=[{term}]");
    let reserved = r#" status.reservedFor=[{"resource":"pods","name":"q","uid":"pod-q"}]"#;

    check(
        &[claim.clone(), user("p", "c")],
        expect![[r#"
        p: 2 resourceclaim not available on the node.
          deallocates c
    "#]],
    );
    check(
        &[claim + reserved, user("p", "c"), user("q", "c") + " node=gone"],
        expect![[r#"
        p: 2 resourceclaim not available on the node.
    "#]],
    );
}

fn wanting(name: &str, count: u32) -> Value {
    json!({"name": name, "resources": {"requests": {"a.io/gpu": count.to_string(), "cpu": "0"}}})
}

#[test]
fn an_extended_resource_comes_from_a_plugin_or_else_from_a_claim() {
    let pod = |name| format!("pod {name} spec.containers=[{}]", wanting("c", 1));
    check(
        &[slice("n1", json!([{"name": "a"}])), pod("p"), pod("q"), pod("r")],
        expect![[r#"
        p → n1
          container-0-request-0 takes a
        q → n2
        r: 1 Insufficient a.io/gpu, 1 cannot allocate all claims.
    "#]],
    );
}

#[test]
fn init_containers_borrow_the_devices_of_later_containers() {
    let inits = json!([wanting("small", 1), wanting("large", 5)]);
    let snap = snapshot(&format!(
        "pod p spec.initContainers={inits} spec.containers={}",
        json!([wanting("a", 1), wanting("b", 2)])
    ));
    let pod = snap.find::<Pod>("default", "p").unwrap();
    let claim = NewClaim::new(&pod, &[&Backed { resource: "a.io/gpu".into(), class: "gpu".into() }]);

    let counts: Vec<i64> = claim.spec.requests.iter().map(|it| it.exactly.as_ref().unwrap().count).collect();
    assert_eq!(counts, [2, 1, 2]);
    let users = |container: &str| claim.pod_status(&pod).to_string().matches(&format!("\"{container}\"")).count();
    assert_eq!(["small", "large", "a", "b"].map(users), [1, 3, 1, 1]);
}

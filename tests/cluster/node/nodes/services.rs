//! Additional ServiceCIDRs.

use super::site::Site;

/// A range with two addresses serves the web pods, and outlives its deletion until no Service uses it.
pub fn an_added_range_is_served(site: &Site, pod: &str) {
    let ready = "get servicecidr extra -o jsonpath={.status.conditions[*].status}";
    let create =
        |name: &str, ip: &str| site.try_kubectl(&format!("expose service web --name={name} --cluster-ip={ip}"));
    site.apply(
        "apiVersion: networking.k8s.io/v1\nkind: ServiceCIDR\nmetadata: {name: extra}\nspec: {cidrs: [10.44.0.0/30]}",
    );
    site.wait("the range to be Ready", |site| site.kubectl(ready) == "True");
    create("extra", "10.44.0.1").unwrap();
    site.wait("a Service in the range", |site| site.exec(pod, "fetch 10.44.0.1").starts_with('n'));

    site.kubectl("delete servicecidr extra --wait=false");
    site.wait("the range to be terminating", |site| site.kubectl(ready) == "False");
    assert!(create("late", "10.44.0.2").unwrap_err().contains("not in the valid range"));
    site.kubectl("delete service extra");
    site.wait("the range to be deleted", |site| !site.kubectl("get servicecidr -o name").contains("extra"));
}

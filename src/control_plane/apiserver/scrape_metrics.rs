//! Metrics that are computed for each scrape: stored objects, build information and resource usage of the process.

use super::pipeline::Api;
use super::version;
use skiff_base::metrics::{self, Endpoint, Samples};
use skiff_store::State;

pub fn render(api: &Api, page: &mut String) {
    let counts = count(&api.state());
    let mut samples = Samples::new(page, "apiserver_storage_objects", "gauge", "Number of stored objects by resource.");
    for (resource, objects, _) in &counts {
        samples.add(&[("resource", resource)], objects);
    }
    let help = "Number of stored objects by group and resource.";
    let mut samples = Samples::new(page, "apiserver_resource_objects", "gauge", help);
    for (resource, objects, _) in &counts {
        samples.add(&group_and_resource(resource), objects);
    }
    let help = "Size of stored objects by group and resource, in bytes.";
    let mut samples = Samples::new(page, "apiserver_resource_size_estimate_bytes", "gauge", help);
    for (resource, _, bytes) in &counts {
        samples.add(&group_and_resource(resource), bytes);
    }
    let (id, bytes) = (format!("{:016x}", api.store.id()), api.store.metrics().object_bytes.get());
    Samples::new(page, "apiserver_storage_size_bytes", "gauge", "Size of all stored objects, in bytes.")
        .add(&[("storage_cluster_id", &id)], bytes);
    let platform = skiff_base::platform::name();
    let build = [
        ("git_version", skiff_base::version::VERSION),
        ("major", version::MAJOR),
        ("minor", version::MINOR),
        ("platform", platform.as_str()),
    ];
    Samples::new(page, "kubernetes_build_info", "gauge", "Version of the server.").add(&build, 1);
    // There is only one validation implementation, so there are no mismatches to count.
    for (name, help) in [
        ("mismatch_total", "Number of times declarative validation differed from handwritten validation."),
        ("panic_total", "Number of panics in declarative validation."),
    ] {
        let name = format!("apiserver_validation_declarative_validation_{name}");
        Samples::new(page, &name, "counter", help).add(&[], 0);
    }
    let help = "Whether an APIService is unavailable.";
    let mut samples = Samples::new(page, "aggregator_unavailable_apiservice", "gauge", help);
    for remote in api.aggregator.load().values() {
        samples.add(&[("name", &remote.name)], u8::from(!remote.is_available));
    }
    metrics::render(Endpoint::ApiServer, page);
}

/// The object count and bytes of each resource. Keys are sorted by resource, so its objects are adjacent.
fn count(state: &State) -> Vec<(String, u64, u64)> {
    let mut counts: Vec<(String, u64, u64)> = Vec::new();
    let all = skiff_store::KeyRange::all();
    for object in state.range(&all) {
        let key = object.key().as_str();
        let resource = key.split('/').next().unwrap_or_default();
        match counts.last_mut().filter(|(last, ..)| last == resource) {
            Some((_, objects, bytes)) => {
                *objects += 1;
                *bytes += object.bytes_len() as u64;
            }
            None => counts.push((resource.to_owned(), 1, object.bytes_len() as u64)),
        }
    }
    counts
}

fn group_and_resource(resource: &str) -> [(&str, &str); 2] {
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    [("group", group), ("resource", resource)]
}

#[cfg(test)]
mod tests {
    use crate::tests::world;
    use skiff_object::Tree;

    #[tokio::test]
    async fn the_page_counts_what_was_asked_and_what_is_stored() {
        let world = world().await;
        world.send("GET /api/v1/namespaces/default", Tree::Null).await;
        let (_, page) = world.send("GET /metrics", Tree::Null).await;
        let page = page.as_str().unwrap_or_default();
        let has = |line: &str| assert!(page.lines().any(|found| found.starts_with(line)), "{line}\n{page}");
        has(
            r#"apiserver_request_total{verb="GET",dry_run="",group="",version="v1",resource="namespaces",subresource="",scope="resource",component="apiserver",code="200"} 1"#,
        );
        has(r#"apiserver_request_sli_duration_seconds_count{verb="GET",group="",version="v1",resource="namespaces""#);
        has(r#"apiserver_response_sizes_count{verb="GET""#);
        has(r#"apiserver_storage_objects{resource="namespaces"} 1"#);
        has(r#"apiserver_resource_objects{group="",resource="namespaces"} 1"#);
        has(r#"apiserver_current_inflight_requests{request_kind="readOnly"} 1"#);
        has(r#"apiserver_flowcontrol_dispatched_requests_total{flow_schema="exempt",priority_level="exempt"}"#);
        has(r#"apiserver_flowcontrol_nominal_limit_seats{priority_level="catch-all"} 600"#);
        has(
            r#"apiserver_admission_step_admission_duration_seconds_count{type="admit",operation="CREATE",rejected="false"} 1"#,
        );
        has(r#"authentication_attempts{result="success"}"#);
        has("apiserver_validation_declarative_validation_mismatch_total 0");
        has("apiserver_validation_declarative_validation_panic_total 0");
        has("process_resident_memory_bytes ");
    }
}

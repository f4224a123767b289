//! Removes the metric series of resources and webhooks that no longer exist.
//!
//! Upstream keeps them. Here they would take memory for good, and at a family's limit crowd out the series of new ones.

use std::collections::BTreeSet;

use super::pipeline::Api;
use skiff_base::metrics::Labels;
use skiff_object::{GroupResource, TreePath};
use skiff_store::KeyRange;

pub fn remove(api: &Api) {
    remove_resources(api);
    remove_webhooks(api);
}

fn remove_resources(api: &Api) {
    let aggregated = api.aggregator.load();
    let is_served = |labels: Labels<'_>| {
        let group = labels.get("group");
        group.is_empty()
            || api.registry.find_any(group, labels.get("resource")).is_some()
            || aggregated.keys().any(|(served, _)| served == group)
    };

    let metrics = &api.metrics;
    for family in [&metrics.requests, &metrics.watch_events, &metrics.terminations] {
        family.retain(&is_served);
    }
    for family in [&metrics.durations, &metrics.sli, &metrics.sizes, &metrics.watch_sizes] {
        family.retain(&is_served);
    }
    metrics.long_running.retain(&is_served);
}

fn remove_webhooks(api: &Api) {
    let state = api.state();
    let mut names = BTreeSet::new();
    for resource in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
        let range = KeyRange::resource(&GroupResource::new("admissionregistration.k8s.io", resource));
        for configuration in state.range(&range) {
            names.extend(configuration.tree().items("webhooks").iter().map(|hook| hook.text("name").to_owned()));
        }
    }
    let exists = |labels: Labels<'_>| names.contains(labels.get("name"));

    let metrics = &api.metrics;
    for family in [
        &metrics.hook_requests,
        &metrics.hook_rejections,
        &metrics.hook_fail_open,
        &metrics.hook_match_errors,
        &metrics.hook_match_exclusions,
    ] {
        family.retain(&exists);
    }
    for family in [&metrics.hook_seconds, &metrics.hook_match_seconds] {
        family.retain(&exists);
    }
}

#[cfg(test)]
mod tests {
    use crate::outgoing::pool::test_webhook::{Behavior, Webhook, create, world};
    use skiff_object::Tree;

    #[tokio::test]
    async fn series_end_with_their_resource_or_webhook() {
        let world = world().await;
        let hook = Webhook::start(|_, _| Behavior::Answer).await;
        hook.configure(&world, &hook.authority).await;
        create(&world, "c").await;
        world.ok("GET /apis/apps/v1/deployments", Tree::Null).await;
        world.ok("GET /apis/apps/v1/daemonsets", Tree::Null).await;
        let reported = async || {
            let page = world.ok("GET /metrics", Tree::Null).await.to_string();
            ["deployments", "daemonsets", "hook.example.com"].map(|name| page.contains(name))
        };
        assert_eq!(reported().await, [true, true, true]);

        world.api.registry.remove("apps", "daemonsets");
        world.ok("DELETE /apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/w", Tree::Null).await;
        assert_eq!(reported().await, [true, false, false]);
    }
}

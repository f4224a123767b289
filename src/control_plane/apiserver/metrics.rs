//! Request metrics in the Prometheus text format, with upstream's names.

use skiff_base::metrics::Samples;
use skiff_base::metrics::{Counter, Family, Gauge, Histogram};

/// Upper bounds of latency buckets, in seconds, as upstream has them.
const LATENCY_SECONDS: &[f64] = &[
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0,
    45.0, 60.0,
];
const SLI_SECONDS: &[f64] =
    &[0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0];
const ANSWER_BYTES: &[f64] = &[1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
const EVENT_BYTES: &[f64] = &[1_024.0, 2_048.0, 4_096.0, 8_192.0, 16_384.0, 32_768.0, 65_536.0, 131_072.0];
const AUTH_SECONDS: &[f64] =
    &[0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192, 16.384];
const DEFAULT_SECONDS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const MATCH_SECONDS: &[f64] = &[0.001, 0.005, 0.01, 0.025, 0.1, 0.2, 0.25];
const STEP_SECONDS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5];
const HOOK_SECONDS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];

/// The API server's metrics.
pub struct Metrics {
    pub requests: Family<Counter>,
    pub durations: Family<Histogram>,
    pub sli: Family<Histogram>,
    pub sizes: Family<Histogram>,
    pub inflight: Family<Gauge>,
    pub inqueue: Family<Gauge>,
    pub long_running: Family<Gauge>,
    pub watch_events: Family<Counter>,
    pub watch_sizes: Family<Histogram>,
    pub terminations: Family<Counter>,
    pub rejected: Family<Counter>,
    pub handshake_errors: Family<Counter>,
    pub authenticated: Family<Counter>,
    pub authentications: Family<Counter>,
    pub authentication_seconds: Family<Histogram>,
    pub authorizations: Family<Counter>,
    pub authorization_seconds: Family<Histogram>,
    pub authorization_decisions: Family<Counter>,
    pub access_hook_requests: Family<Counter>,
    pub access_hook_seconds: Family<Histogram>,
    pub access_hook_fail_open: Family<Counter>,
    pub match_errors: Family<Counter>,
    pub match_exclusions: Family<Counter>,
    pub match_seconds: Family<Histogram>,
    pub token_cache_requests: Family<Counter>,
    pub token_cache_seconds: Family<Histogram>,
    pub token_fetches: Family<Gauge>,
    pub token_fetch_results: Family<Counter>,
    pub authentication_reloads: Family<Counter>,
    pub authentication_reloaded: Family<Gauge>,
    pub authentication_config: Family<Gauge>,
    pub authorization_reloads: Family<Counter>,
    pub authorization_reloaded: Family<Gauge>,
    pub authorization_config: Family<Gauge>,
    pub admission_steps: Family<Histogram>,
    pub admission_plugins: Family<Histogram>,
    pub hook_seconds: Family<Histogram>,
    pub hook_requests: Family<Counter>,
    pub hook_rejections: Family<Counter>,
    pub hook_fail_open: Family<Counter>,
    pub hook_match_errors: Family<Counter>,
    pub hook_match_exclusions: Family<Counter>,
    pub hook_match_seconds: Family<Histogram>,
    pub audit_events: Family<Counter>,
    pub audit_errors: Family<Counter>,
    pub audit_levels: Family<Counter>,
    start_secs: i64,
}

const REQUEST_LABELS: &[&str] =
    &["verb", "dry_run", "group", "version", "resource", "subresource", "scope", "component", "code"];
const DURATION_LABELS: &[&str] =
    &["verb", "dry_run", "group", "version", "resource", "subresource", "scope", "component"];
const PLACE_LABELS: &[&str] = &["verb", "group", "version", "resource", "subresource", "scope", "component"];
const TERMINATION_LABELS: &[&str] =
    &["verb", "group", "version", "resource", "subresource", "scope", "component", "code"];
const OF_KIND: &[&str] = &["request_kind"];
const OF_RESOURCE: &[&str] = &["group", "version", "resource"];
const OF_AUTHORIZER: &[&str] = &["type", "name"];
const OF_STATUS: &[&str] = &["status"];
const OF_RELOAD: &[&str] = &["status", "apiserver_id_hash"];
const OF_HOOK: &[&str] = &["name", "type", "operation", "rejected"];
const OF_MATCH: &[&str] = &["name", "kind", "type", "operation"];

impl Metrics {
    pub fn new(start_secs: i64) -> Self {
        let counter = Family::<Counter>::new;
        let gauge = Family::<Gauge>::new;
        let seconds = Family::<Histogram>::with_bounds;
        Self {
            requests: counter(
                "apiserver_request_total",
                "Number of requests by verb, resource and HTTP status code.",
                REQUEST_LABELS,
            ),
            durations: seconds(
                "apiserver_request_duration_seconds",
                "Duration of requests, in seconds.",
                DURATION_LABELS,
                LATENCY_SECONDS,
            ),
            sli: seconds(
                "apiserver_request_sli_duration_seconds",
                "Duration of requests without webhooks and queueing, in seconds.",
                PLACE_LABELS,
                SLI_SECONDS,
            ),
            sizes: seconds("apiserver_response_sizes", "Size of responses, in bytes.", PLACE_LABELS, ANSWER_BYTES),
            inflight: gauge("apiserver_current_inflight_requests", "Number of requests in progress.", OF_KIND),
            inqueue: gauge("apiserver_current_inqueue_requests", "Number of queued requests.", OF_KIND),
            long_running: gauge(
                "apiserver_longrunning_requests",
                "Number of active long-running requests.",
                PLACE_LABELS,
            ),
            watch_events: counter(
                "apiserver_watch_events_total",
                "Number of events sent to watch clients.",
                OF_RESOURCE,
            ),
            watch_sizes: seconds(
                "apiserver_watch_events_sizes",
                "Size of events sent to watch clients, in bytes.",
                OF_RESOURCE,
                EVENT_BYTES,
            ),
            terminations: counter(
                "apiserver_request_terminations_total",
                "Number of requests terminated by the server in self-defense.",
                TERMINATION_LABELS,
            ),
            rejected: counter(
                "apiserver_dropped_requests_total",
                "Number of requests rejected with status 429.",
                OF_KIND,
            ),
            handshake_errors: counter("apiserver_tls_handshake_errors_total", "Number of failed TLS handshakes.", &[]),
            authenticated: counter(
                "authenticated_user_requests",
                "Number of authenticated requests by user name.",
                &["username"],
            ),
            authentications: counter(
                "authentication_attempts",
                "Number of authentication attempts by result.",
                &["result"],
            ),
            authentication_seconds: seconds(
                "authentication_duration_seconds",
                "Duration of authentication, in seconds.",
                &["result"],
                AUTH_SECONDS,
            ),
            authorizations: counter(
                "authorization_attempts_total",
                "Number of authorization attempts by result.",
                &["result"],
            ),
            authorization_seconds: seconds(
                "authorization_duration_seconds",
                "Duration of authorization, in seconds.",
                &["result"],
                AUTH_SECONDS,
            ),
            authorization_decisions: counter(
                "apiserver_authorization_decisions_total",
                "Number of authorization decisions by authorizer.",
                &["type", "name", "decision"],
            ),
            access_hook_requests: counter(
                "apiserver_authorization_webhook_evaluations_total",
                "Number of authorization webhook requests by result.",
                &["name", "result"],
            ),
            access_hook_seconds: seconds(
                "apiserver_authorization_webhook_duration_seconds",
                "Duration of authorization webhook requests, in seconds.",
                &["name", "result"],
                DEFAULT_SECONDS,
            ),
            access_hook_fail_open: counter(
                "apiserver_authorization_webhook_evaluations_fail_open_total",
                "Number of failed authorization webhook requests without an opinion.",
                &["name", "result"],
            ),
            match_errors: counter(
                "apiserver_authorization_match_condition_evaluation_errors_total",
                "Number of errors in match conditions of authorization webhooks.",
                OF_AUTHORIZER,
            ),
            match_exclusions: counter(
                "apiserver_authorization_match_condition_exclusions_total",
                "Number of requests excluded by match conditions of authorization webhooks.",
                OF_AUTHORIZER,
            ),
            match_seconds: seconds(
                "apiserver_authorization_match_condition_evaluation_seconds",
                "Duration of match condition evaluation, in seconds.",
                OF_AUTHORIZER,
                MATCH_SECONDS,
            ),
            token_cache_requests: counter(
                "authentication_token_cache_request_total",
                "Number of token lookups in the webhook authenticator's cache.",
                OF_STATUS,
            ),
            token_cache_seconds: seconds(
                "authentication_token_cache_request_duration_seconds",
                "Duration of token lookups in the webhook authenticator, in seconds.",
                OF_STATUS,
                DEFAULT_SECONDS,
            ),
            token_fetches: gauge(
                "authentication_token_cache_active_fetch_count",
                "Number of token reviews in progress.",
                OF_STATUS,
            ),
            token_fetch_results: counter(
                "authentication_token_cache_fetch_total",
                "Number of token reviews sent to the webhook.",
                OF_STATUS,
            ),
            authentication_reloads: counter(
                "apiserver_authentication_config_controller_automatic_reloads_total",
                "Number of reloads of the authentication configuration by status.",
                OF_RELOAD,
            ),
            authentication_reloaded: gauge(
                "apiserver_authentication_config_controller_automatic_reload_last_timestamp_seconds",
                "Time of the last reload of the authentication configuration, in seconds since the Unix epoch.",
                OF_RELOAD,
            ),
            authentication_config: gauge(
                "apiserver_authentication_config_controller_last_config_info",
                "Hash of the active authentication configuration.",
                &["apiserver_id_hash", "hash"],
            ),
            authorization_reloads: counter(
                "apiserver_authorization_config_controller_automatic_reloads_total",
                "Number of reloads of the authorization configuration by status.",
                OF_RELOAD,
            ),
            authorization_reloaded: gauge(
                "apiserver_authorization_config_controller_automatic_reload_last_timestamp_seconds",
                "Time of the last reload of the authorization configuration, in seconds since the Unix epoch.",
                OF_RELOAD,
            ),
            authorization_config: gauge(
                "apiserver_authorization_config_controller_last_config_info",
                "Hash of the active authorization configuration.",
                &["apiserver_id_hash", "hash"],
            ),
            admission_steps: seconds(
                "apiserver_admission_step_admission_duration_seconds",
                "Duration of an admission step, in seconds.",
                &["type", "operation", "rejected"],
                STEP_SECONDS,
            ),
            admission_plugins: seconds(
                "apiserver_admission_controller_admission_duration_seconds",
                "Duration of an admission plugin, in seconds.",
                OF_HOOK,
                STEP_SECONDS,
            ),
            hook_seconds: seconds(
                "apiserver_admission_webhook_admission_duration_seconds",
                "Duration of admission webhook requests, in seconds.",
                OF_HOOK,
                HOOK_SECONDS,
            ),
            hook_requests: counter(
                "apiserver_admission_webhook_request_total",
                "Number of admission webhook requests.",
                &["name", "type", "operation", "code", "rejected"],
            ),
            hook_rejections: counter(
                "apiserver_admission_webhook_rejection_count",
                "Number of requests rejected by admission webhooks or their failure.",
                &["name", "type", "operation", "error_type", "rejection_code"],
            ),
            hook_match_errors: counter(
                "apiserver_admission_match_condition_evaluation_errors_total",
                "Number of errors in match conditions of webhooks and policies.",
                OF_MATCH,
            ),
            hook_match_exclusions: counter(
                "apiserver_admission_match_condition_exclusions_total",
                "Number of requests excluded by match conditions of webhooks and policies.",
                OF_MATCH,
            ),
            hook_match_seconds: seconds(
                "apiserver_admission_match_condition_evaluation_seconds",
                "Duration of match condition evaluation, in seconds.",
                OF_MATCH,
                MATCH_SECONDS,
            ),
            hook_fail_open: counter(
                "apiserver_admission_webhook_fail_open_count",
                "Number of requests admitted although a webhook failed.",
                &["name", "type"],
            ),
            audit_events: counter("apiserver_audit_event_total", "Number of audit events.", &[]),
            audit_errors: counter("apiserver_audit_error_total", "Number of lost audit events by plugin.", &["plugin"]),
            audit_levels: counter("apiserver_audit_level_total", "Number of requests by audit level.", &["level"]),
            start_secs,
        }
    }

    /// Renders the metrics as text.
    pub fn render(&self) -> String {
        let mut page = String::with_capacity(64 * 1024);
        self.counters().iter().for_each(|family| family.render(&mut page));
        self.gauges().iter().for_each(|family| family.render(&mut page));
        self.histograms().iter().for_each(|family| family.render(&mut page));
        self.render_start(&mut page);
        page
    }

    /// Resets all metrics except gauges.
    pub fn reset(&self) {
        self.counters().iter().for_each(|family| family.reset());
        self.histograms().iter().for_each(|family| family.reset());
    }

    fn counters(&self) -> [&Family<Counter>; 25] {
        [
            &self.requests,
            &self.watch_events,
            &self.terminations,
            &self.rejected,
            &self.handshake_errors,
            &self.authenticated,
            &self.authentications,
            &self.authorizations,
            &self.authorization_decisions,
            &self.access_hook_requests,
            &self.access_hook_fail_open,
            &self.match_errors,
            &self.match_exclusions,
            &self.token_cache_requests,
            &self.token_fetch_results,
            &self.authentication_reloads,
            &self.authorization_reloads,
            &self.hook_requests,
            &self.hook_rejections,
            &self.hook_fail_open,
            &self.hook_match_errors,
            &self.hook_match_exclusions,
            &self.audit_events,
            &self.audit_errors,
            &self.audit_levels,
        ]
    }

    fn gauges(&self) -> [&Family<Gauge>; 8] {
        [
            &self.inflight,
            &self.inqueue,
            &self.long_running,
            &self.token_fetches,
            &self.authentication_reloaded,
            &self.authentication_config,
            &self.authorization_reloaded,
            &self.authorization_config,
        ]
    }

    fn histograms(&self) -> [&Family<Histogram>; 13] {
        [
            &self.durations,
            &self.sli,
            &self.sizes,
            &self.watch_sizes,
            &self.authentication_seconds,
            &self.authorization_seconds,
            &self.access_hook_seconds,
            &self.match_seconds,
            &self.token_cache_seconds,
            &self.admission_steps,
            &self.admission_plugins,
            &self.hook_seconds,
            &self.hook_match_seconds,
        ]
    }

    pub(crate) fn render_start(&self, page: &mut String) {
        let help = "Start time of the process, in seconds since the Unix epoch.";
        Samples::new(page, "process_start_time_seconds", "gauge", help).add(&[], self.start_secs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_page_shows_what_was_counted() {
        let metrics = Metrics::new(7);
        metrics.rejected.with(&["4\"2"]).add(3);
        metrics.hook_seconds.with(&["h", "admit", "CREATE", "false"]).observe(Duration::from_millis(300));
        let held = metrics.inflight.with(&["readOnly"]).hold();
        let page = metrics.render();
        assert!(page.contains("apiserver_dropped_requests_total{request_kind=\"4\\\"2\"} 3\n"), "{page}");
        assert!(page.contains("apiserver_current_inflight_requests{request_kind=\"readOnly\"} 1\n"), "{page}");
        let hook = "apiserver_admission_webhook_admission_duration_seconds_bucket{name=\"h\",type=\"admit\"";
        assert!(page.contains(&format!("{hook},operation=\"CREATE\",rejected=\"false\",le=\"0.1\"}} 0\n")), "{page}");
        assert!(page.contains(&format!("{hook},operation=\"CREATE\",rejected=\"false\",le=\"0.5\"}} 1\n")), "{page}");
        drop(held);
        assert!(metrics.render().contains("request_kind=\"readOnly\"} 0\n"));
    }

    #[test]
    fn a_reset_sets_counters_to_zero_and_leaves_gauges() {
        let metrics = Metrics::new(7);
        let kept = metrics.rejected.with(&["readOnly"]);
        kept.add(3);
        metrics.rejected.with(&["mutating"]).add(3);
        metrics.authentication_seconds.with(&["success"]).observe(Duration::from_millis(300));
        metrics.inflight.with(&["readOnly"]).set(2);
        metrics.reset();
        kept.add(1);
        let page = metrics.render();
        let lines: Vec<&str> = page.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            lines,
            [
                "apiserver_dropped_requests_total{request_kind=\"readOnly\"} 1",
                "apiserver_current_inflight_requests{request_kind=\"readOnly\"} 2",
                "process_start_time_seconds 7",
            ]
        );
    }
}

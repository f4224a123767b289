//! Finds requests for APIs that this binary deprecates, in the metrics of the running server.

use std::path::Path;
use std::time::Duration;

use super::Finding;
use skiff_admin as admin;
use skiff_resources::RESOURCES;

const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// Finds nothing before the first start.
pub async fn check(kubeconfig: &Path) -> Vec<Finding> {
    if !kubeconfig.exists() {
        return Vec::new();
    }
    let asking = admin::send(kubeconfig, http::Method::GET, "/metrics", bytes::Bytes::new());
    match tokio::time::timeout(ANSWER_LIMIT, asking).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(metrics) => in_use(&String::from_utf8_lossy(&metrics)),
        Err(error) => vec![Finding::Warning(format!("cannot ask the server for deprecated APIs in use: {error:#}"))],
    }
}

fn in_use(metrics: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for def in RESOURCES.iter().filter(|def| !def.deprecation.is_empty()) {
        let labels = [format!(",group=\"{}\"", def.group), format!(",resource=\"{}\"", def.plural)];
        let mut requests = metrics.lines().filter(|line| line.starts_with("apiserver_request_total{"));
        if requests.any(|line| labels.iter().all(|label| line.contains(label))) {
            findings.push(Finding::Warning(format!("clients use a deprecated API: {}", def.deprecation)));
        }
    }
    if findings.is_empty() {
        findings.push(Finding::Ok("no deprecated API was requested since the server started".into()));
    }
    findings
}

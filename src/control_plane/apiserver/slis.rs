//! `/metrics/slis`: health check results, recorded for each request to a whole health endpoint.
//!
//! As upstream, internal checks and requests for a single check are not counted.

use skiff_base::metrics::{Counter, Family, Gauge};

pub struct Slis {
    last: Family<Gauge>,
    total: Family<Counter>,
}

impl Default for Slis {
    fn default() -> Self {
        let last = Family::new("kubernetes_healthcheck", "Whether a health check passed.", &["name", "type"]);
        let total = Family::new(
            "kubernetes_healthchecks_total",
            "Number of health checks by result.",
            &["name", "type", "status"],
        );
        Self { last, total }
    }
}

impl Slis {
    /// `page` is the requested endpoint, such as `livez`.
    pub fn observe(&self, check: &str, page: &str, passes: bool) {
        self.last.with(&[check, page]).set(passes.into());
        self.total.with(&[check, page, if passes { "success" } else { "error" }]).add(1);
    }

    /// Resets the metrics.
    pub fn reset(&self) {
        self.last.clear();
        self.total.clear();
    }

    pub fn render(&self, page: &mut String) {
        self.last.render(page);
        self.total.render(page);
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::world;
    use skiff_object::Tree;

    #[tokio::test]
    async fn health_checks_are_counted_and_metrics_can_be_reset() {
        let world = world().await;
        for path in ["/livez", "/readyz", "/readyz?exclude=ping", "/readyz/ping"] {
            world.send(&format!("GET {path}"), Tree::Null).await;
        }
        let (code, page) = world.send("GET /metrics/slis", Tree::Null).await;
        let page = page.as_str().unwrap_or_default();
        assert_eq!(code, 200);
        let ping: Vec<&str> = page.lines().filter(|line| line.contains("name=\"ping\"")).collect();
        let wanted = [
            r#"kubernetes_healthcheck{name="ping",type="livez"} 1"#,
            r#"kubernetes_healthcheck{name="ping",type="readyz"} 1"#,
            r#"kubernetes_healthchecks_total{name="ping",type="livez",status="success"} 1"#,
            r#"kubernetes_healthchecks_total{name="ping",type="readyz",status="success"} 1"#,
        ];
        assert_eq!(ping, wanted);
        assert!(page.contains("\nprocess_start_time_seconds "), "{page}");
        assert_eq!(world.send("DELETE /metrics/slis", Tree::Null).await, (200, "metrics reset\n".into()));
        let (_, page) = world.send("GET /metrics/slis", Tree::Null).await;
        assert!(!page.as_str().unwrap_or_default().contains("ping"));
        let counted = async || {
            let (_, page) = world.send("GET /metrics", Tree::Null).await;
            let lines = page.as_str().unwrap_or_default().lines().map(str::to_owned).collect::<Vec<_>>();
            lines.into_iter().filter(|line| line.starts_with("apiserver_request_total{verb=\"POST\"")).count()
        };
        assert_eq!(counted().await, 1, "the fixture created a namespace");
        assert_eq!(world.send("DELETE /metrics", Tree::Null).await, (200, "metrics reset\n".into()));
        assert_eq!(counted().await, 0);
    }
}

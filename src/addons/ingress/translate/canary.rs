//! Canary Ingresses of ingress-nginx: a second backend for paths of another Ingress in the same namespace.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::super::expression::Anchor;
use super::super::rule::{Backend, Canary, Protocol, Source};
use super::super::settings::{Annotations, Unused, boolean, number, string};
use super::super::status;
use super::super::table::TextMatch;
use super::annotations::PREFIX;
use super::ingress::{describe, table_entries};
use super::limits::Limit;
use super::{Problem, Translator};
use skiff_object::view::{Ingress, IngressBackend};

/// The paths of canaries by namespace and description, the oldest first.
pub type Canaries = BTreeMap<(String, String), VecDeque<CanaryPath>>;

/// One path of a canary Ingress.
pub struct CanaryPath {
    source: Source,
    backend: IngressBackend,
    selection: Arc<Canary>,
    weight: u32,
    total_weight: u32,
}

pub fn is_canary(source: &Source) -> bool {
    let value = source.object.meta().annotation("nginx.ingress.kubernetes.io/canary");
    value.is_some_and(|value| boolean(value.trim()) == Ok(true))
}

impl Translator<'_> {
    pub(super) fn read_canary(&mut self, source: &Source) {
        self.status(source, status::of_ingress);
        let spec = &source.object.view::<Ingress>().spec;
        if let Err(problem) = self.usage.reserve(source, Limit::Routes, table_entries(spec)) {
            return self.warn(source, problem);
        }

        let mut from = Annotations::new(&source.object.meta().annotations, PREFIX);
        let pattern = from.take("canary-by-header-pattern", string).filter(|pattern| !pattern.is_empty());
        let pattern = pattern
            .map(|pattern| self.expression(source, &pattern, Anchor::Anywhere))
            .transpose()
            .unwrap_or_else(|why| {
                self.warn(source, Problem("InvalidAnnotation", format!("{PREFIX}canary-by-header-pattern: {why}")));
                None
            });
        let value = from.take("canary-by-header-value", string).filter(|value| !value.is_empty());
        let selection = Arc::new(Canary {
            header: from.take("canary-by-header", |text| text.parse().map_err(|_| "a header name")),
            header_value: value.map(TextMatch::Exact).or(pattern.map(TextMatch::Regex)),
            cookie: from.take("canary-by-cookie", string),
        });
        let total_weight = from.take("canary-weight-total", number).filter(|total| *total > 0).unwrap_or(100);
        let weight = from.take("canary-weight", number).unwrap_or(0).min(total_weight);
        // Other annotations are those of the main Ingress, which tools copy.
        for Unused { reason, message, .. } in from.unused().filter(|it| it.name.starts_with("canary-")) {
            self.warn(source, Problem(reason, message));
        }

        for rule in &spec.rules {
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                let key = (source.namespace().to_owned(), describe(&rule.host, path));
                self.canaries.entry(key).or_default().push_back(CanaryPath {
                    source: source.clone(),
                    backend: path.backend.clone(),
                    selection: selection.clone(),
                    weight,
                    total_weight,
                });
            }
        }
    }

    /// Takes the oldest canary for a path of `main`.
    pub(super) fn take_canary(&mut self, main: &Source, description: &str) -> Option<CanaryPath> {
        if self.canaries.is_empty() {
            return None;
        }
        self.canaries.get_mut(&(main.namespace().to_owned(), description.to_owned()))?.pop_front()
    }

    /// Adds the canary after the main backend, unless it has no endpoints.
    pub(super) fn add_canary(
        &mut self,
        canary: CanaryPath,
        protocol: Option<Protocol>,
        backends: &mut Vec<Backend>,
    ) -> Option<Arc<Canary>> {
        let upstream = self.ingress_upstream(&canary.source, &canary.backend, protocol);
        let upstream = upstream.map_err(|problem| self.warn(&canary.source, problem)).ok();
        let upstream = upstream.filter(|it| !it.endpoints.is_empty() || it.external.is_some())?;
        backends.first_mut()?.weight = canary.total_weight - canary.weight;
        backends.push(Backend { weight: canary.weight, filters: Vec::new(), upstream: Ok(upstream) });
        Some(canary.selection)
    }

    pub(super) fn report_unused_canaries(&mut self) {
        for ((_, description), unused) in std::mem::take(&mut self.canaries) {
            let message = format!("no Ingress in this namespace serves {description}, or it has an older canary");
            unused.iter().for_each(|it| self.warn(&it.source, Problem("UnusedCanary", message.clone())));
        }
    }
}

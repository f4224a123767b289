//! The Ingresses that the values below `providers.kubernetesIngress` leave to Traefik.

use serde::{Deserialize, Serialize};

use super::CLASS;
use super::values::Values;
use crate::settings::boolean;
use skiff_object::ObjectRef;
use skiff_object::selector::LabelQuery;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct IngressSelection {
    is_disabled: bool,
    /// Only Ingresses of this class are served.
    class: Option<String>,
    /// The chart's default class is another one than `class`.
    needs_class: bool,
    /// An empty list stands for all namespaces.
    namespaces: Vec<String>,
    labels: Option<String>,
}

impl IngressSelection {
    /// `default_class` is the name of the chart's IngressClass, if the values have one.
    pub fn read(values: &mut Values, default_class: Option<&str>) -> Self {
        let class = values.take("providers.kubernetesingress.ingressclass");
        Self {
            is_disabled: values.take_parsed("providers.kubernetesingress.enabled", boolean) == Some(false),
            needs_class: class.as_deref().is_some_and(|class| class != default_class.unwrap_or(CLASS)),
            class,
            namespaces: values.take_list("providers.kubernetesingress.namespaces").unwrap_or_default(),
            labels: values.take("providers.kubernetesingress.labelselector"),
        }
    }

    pub fn class(&self) -> Option<&str> {
        self.class.as_deref()
    }

    /// Returns the value that keeps Traefik from an Ingress. `class` is the one that the author has written.
    pub fn excluded_by(&self, ingress: &ObjectRef, class: Option<&str>) -> Option<&'static str> {
        let namespace = ingress.key().namespace();
        let has_labels = |text: &str| LabelQuery::parse(text).is_ok_and(|query| query.matches(&ingress.meta().labels));
        if self.is_disabled {
            Some("enabled")
        } else if class.map_or(self.needs_class, |class| self.class().is_some_and(|wanted| wanted != class)) {
            Some("ingressClass")
        } else if !self.namespaces.is_empty() && !self.namespaces.iter().any(|listed| listed == namespace) {
            Some("namespaces")
        } else if !self.labels.as_deref().is_none_or(has_labels) {
            Some("labelSelector")
        } else {
            None
        }
    }
}

//! Finds the objects that Traefik's resources and annotations name.

use super::fields::{Field, Read};
use crate::rule::Source;
use crate::traefik::{CHART_NAMESPACE, Family, TLS_OPTION, TLS_STORE};
use crate::translate::{Problem, Translator};
use skiff_object::tree::json;
use skiff_object::{Kind, Object, Revision};

/// `NAMESPACE-NAME` with this suffix names an object of any namespace.
const PROVIDER: &str = "kubernetescrd";
/// This is the length of a namespace, a dash and a name.
const QUALIFIED_BYTES_MAX: usize = 317;

impl Translator<'_> {
    /// `reference` has the fields `name` and `namespace`.
    pub(super) fn referenced(&self, from: &Source, family: &'static Family, reference: &Field<'_>) -> Read<Source> {
        reference.allow(&["name", "namespace"])?;
        let name = reference.at("name").required_text()?;
        if name.contains('@') {
            return self.named(from, family, name);
        }
        let namespace = self.target_namespace(from, &reference.at("namespace"))?;
        self.object_of(family, namespace, name).ok_or_else(|| not_found(family, &format!("{namespace}/{name}")))
    }

    /// `name` is in the namespace of `from`, or has the form `NAMESPACE-NAME@kubernetescrd`.
    pub(super) fn named(&self, from: &Source, family: &'static Family, name: &str) -> Read<Source> {
        let Some((qualified, provider)) = name.split_once('@') else {
            return self.object_of(family, from.namespace(), name).ok_or_else(|| not_found(family, name));
        };
        if provider != PROVIDER || qualified.len() > QUALIFIED_BYTES_MAX {
            let message = format!("{name:.400} is not supported: only names that end with @{PROVIDER} are");
            return Err(Problem("UnsupportedField", message));
        }

        // Both parts can have dashes. A tenant must not take the place of a guard with a namespace of a fitting name.
        let splits = qualified.match_indices('-').map(|(at, _)| (&qualified[..at], &qualified[at + 1..]));
        let candidates = splits.filter_map(|(namespace, name)| {
            self.object_of(family, namespace, name).or_else(|| self.with_dots(family, namespace, name))
        });
        let rank = |it: &Source| (it.namespace() != from.namespace(), it.object.meta().creation_timestamp);
        candidates.min_by_key(rank).ok_or_else(|| not_found(family, name))
    }

    /// Returns the namespace in the field, which has to be that of `from` unless the administrator allows others.
    pub(super) fn target_namespace<'a>(&self, from: &'a Source, field: &Field<'a>) -> Read<&'a str> {
        match field.text()? {
            "" => Ok(from.namespace()),
            other if other.contains('/') => Err(field.invalid("the name of a namespace")),
            other if other == from.namespace() || self.crosses_namespaces() => Ok(other),
            other => Err(not_permitted(&format!("the namespace {other:.63}"))),
        }
    }

    pub(super) fn crosses_namespaces(&self) -> bool {
        self.out.table.settings.crosses_namespaces
    }

    /// Returns the object named `default`. That of `kube-system` wins, and then the oldest.
    pub(super) fn default_object(&self, family: &'static Family) -> Option<Source> {
        let others = self.oldest_first(&family.each_ref()).into_iter();
        let mut others = others.filter(|it| !self.routers.state.foreign_namespaces.contains(it.namespace()));
        let found = self.object_of(family, CHART_NAMESPACE, "default");
        found
            .or_else(|| others.find(|it| it.object.key().name() == "default"))
            .filter(|_| self.routers.state.has_served)
    }

    fn object_of(&self, family: &'static Family, namespace: &str, name: &str) -> Option<Source> {
        if name.is_empty() || namespace.is_empty() || name.contains('/') || namespace.contains('/') {
            return None;
        }
        let stored = |kind: &'static Kind| {
            Some(Source { kind, object: self.inputs.routes.object(&kind.key(namespace, name))?.clone() })
        };
        family.iter().find_map(stored).or_else(|| self.of_chart(family, name).filter(|_| namespace == CHART_NAMESPACE))
    }

    /// In a qualified name, Traefik has a dash for each dot.
    fn with_dots(&self, family: &'static Family, namespace: &str, name: &str) -> Option<Source> {
        family.iter().filter(|_| !namespace.is_empty() && !namespace.contains('/')).find_map(|kind| {
            let prefix = kind.resource().namespace_prefix(namespace);
            let object = self.inputs.routes.range(&prefix).find(|it| it.key().name().replace('.', "-") == name)?;
            Some(Source { kind, object: object.clone() })
        })
    }

    /// Returns an object that the chart would have created.
    fn of_chart(&self, [kind, _]: &'static Family, name: &str) -> Option<Source> {
        let chart = &self.routers.state.chart;
        let specs = [(&TLS_OPTION[0], &chart.tls_options), (&TLS_STORE[0], &chart.tls_stores)];
        let spec = specs.into_iter().find(|(other, _)| *other == kind)?.1.get(name)?;
        let tree = json!({"metadata": {"namespace": CHART_NAMESPACE, "name": name}, "spec": spec.clone()});
        Some(Source {
            kind,
            object: Object::new(kind.key(CHART_NAMESPACE, name), Revision(1), tree.to_string().into()),
        })
    }
}

pub fn not_permitted(what: &str) -> Problem {
    let remedy =
        "set allowCrossNamespace in the HelmChartConfig, or ingress.skiff.io/cross-namespace on the IngressClass";
    Problem("RefNotPermitted", format!("{what} is not this object's own; to allow that, {remedy}"))
}

/// Says in which other object the problem is.
pub fn within(object: &Source) -> impl Fn(Problem) -> Problem {
    move |Problem(reason, message)| Problem(reason, format!("{object}: {message}"))
}

fn not_found([kind, _]: &Family, name: &str) -> Problem {
    Problem("ReferenceNotFound", format!("{} {name:.400} does not exist", kind.kind))
}

//! What the leader has decided about Traefik's formats. Nodes read it from an annotation of the packaged IngressClass.
//!
//! skiff never begins to publish routes by itself that were there while it did not serve them, as before an upgrade or
//! beside a real Traefik. They may be private.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::chart::Chart;
use super::{CHART_CONFIG, CHART_NAMESPACE, KINDS, has_listed, installations, route_kinds};
use crate::rule::Source;
use crate::settings::{Annotations, PREFIX, Parsed, boolean};
use crate::{CLASS, CONTROLLER};
use skiff_client::{ObjectEvent, Snapshot};
use skiff_object::kind::{CLUSTER_ROLE, INGRESS_CLASS, NAMESPACE};
use skiff_object::view::IngressClass;
use skiff_object::{Kind, ObjectRef, Timestamp, TreePath};

pub use skiff_object::view::ingress::STATE_ANNOTATION as ANNOTATION;

/// The packaged manifest has this role before the class. In a cluster from before the role, the class is the older one.
pub const ROLE: &str = "system:skiff:ingress-traefik";
const SERVES_RESOURCES: &str = "traefik-resources";
/// A new cluster has its packaged objects after this time, also on a slow machine.
const FIRST_START_SECS: i64 = 300;
/// A warning names this many values of the chart.
const VALUES_NAMED_MAX: usize = 12;

/// The default is the behaviour of version 0.4, and applies until a leader has decided.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct State {
    /// The cluster has never run a version whose Ingresses had the defaults of nginx.
    pub is_new: bool,
    pub has_k3s_defaults: bool,
    /// Other controllers had these classes before the upgrade, and so may have the Ingresses without a class.
    /// `None` stands for all classes.
    pub older_classes: Option<BTreeSet<String>>,
    /// The custom resources without a class of skiff are served.
    pub serves_resources: bool,
    /// They were served once. From then on, skiff's own classes keep their routes and the guards of the chart.
    pub has_served: bool,
    /// This object shows that a real Traefik runs.
    pub real_traefik: Option<String>,
    /// The routes of these namespaces are for a Traefik there.
    pub foreign_namespaces: BTreeSet<String>,
    /// Agents watch only the resources that have objects.
    pub resources: BTreeSet<String>,
    pub chart: Chart,
}

/// The settings of the IngressClass that override a decision.
pub struct Wishes {
    serves_resources: Option<bool>,
    has_k3s_defaults: Option<bool>,
}

impl Wishes {
    pub fn read(annotations: &mut Annotations<'_>) -> Self {
        Self {
            serves_resources: annotations.take(SERVES_RESOURCES, boolean),
            has_k3s_defaults: annotations.take("defaults", is_k3s),
        }
    }
}

impl State {
    pub fn of(snap: &Snapshot) -> Self {
        Self::stored(snap).unwrap_or_default()
    }

    fn stored(snap: &Snapshot) -> Option<Self> {
        serde_json::from_str(snap.object(&INGRESS_CLASS.key("", CLASS))?.meta().annotation(ANNOTATION)?).ok()
    }

    /// Returns the state that the cluster should have, and the warnings about the chart's values. `snap` has all
    /// resources. Returns `None` while something is missing from it.
    pub(crate) fn decide(snap: &Snapshot) -> Option<(Self, Vec<ObjectEvent>)> {
        let class = snap.object(&INGRESS_CLASS.key("", CLASS))?;
        let role = snap.object(&CLUSTER_ROLE.key("", ROLE)).filter(|_| has_listed(snap))?;
        let wishes = Wishes::read(&mut Annotations::new(&class.meta().annotations, PREFIX));
        let mut state = Self::stored(snap).unwrap_or_else(|| Self::first(snap, is_new(snap, class, role)));

        let config = snap.object(&CHART_CONFIG.key(CHART_NAMESPACE, super::CLASS));
        let in_use = KINDS.iter().filter(|kind| has_objects(snap, &kind.resource().prefix()));
        state.resources = in_use.map(|kind| kind.resource().as_str().to_owned()).collect();
        state.has_k3s_defaults = wishes.has_k3s_defaults.unwrap_or(state.is_new);

        let found = installations::find(snap);
        let is_harmless = state.serves_resources || (state.resources.is_empty() && config.is_none());
        state.serves_resources = wishes.serves_resources.unwrap_or(is_harmless && found.for_cluster.is_none());
        state.has_served = wishes.serves_resources.unwrap_or(state.has_served || state.serves_resources);
        state.real_traefik = found.for_cluster;
        state.foreign_namespaces.retain(|namespace| has_routes(snap, namespace));
        state.foreign_namespaces.extend(found.namespaces);
        if wishes.serves_resources == Some(true) {
            state.foreign_namespaces.clear();
        }

        let Some(config) = config else { return Some((Self { chart: Chart::default(), ..state }, Vec::new())) };
        let source = Source { kind: &CHART_CONFIG, object: config.clone() };
        let warnings = state.read_chart(snap, &source);
        Some((state, warnings))
    }

    /// Returns the state of a cluster that has come from k3s without its Traefik.
    pub fn of_k3s() -> Self {
        Self::first(&Snapshot::of([], Timestamp::UNIX_EPOCH), true)
    }

    /// Says why the custom resources have no effect. Returns `None` if they have, or if a real Traefik gives them one.
    pub(crate) fn why_held(&self) -> Option<String> {
        let is_held = !self.serves_resources && self.real_traefik.is_none();
        is_held.then(how_to_agree)
    }

    pub(crate) fn kinds_in_use(&self) -> impl Iterator<Item = &'static Kind> {
        KINDS.into_iter().filter(|kind| self.resources.contains(kind.resource().as_str()))
    }

    fn first(snap: &Snapshot, is_new: bool) -> Self {
        let classes = snap.list::<IngressClass>("");
        let foreign = classes.iter().filter(|class| !is_new && class.spec.controller != CONTROLLER);
        let older_classes = Some(foreign.map(|class| class.name().to_owned()).collect());
        Self { is_new, serves_resources: is_new, has_served: is_new, older_classes, ..Self::default() }
    }

    fn read_chart(&mut self, snap: &Snapshot, config: &Source) -> Vec<ObjectEvent> {
        if !self.has_served {
            self.chart = Chart::default();
            return Vec::from_iter(self.why_held().map(|why| config.warning("NotServed", why)));
        }

        let unused = match Chart::read(snap, &config.object) {
            Ok((chart, unused)) => {
                self.chart = chart;
                unused
            }
            // Helm would fail too, and leave Traefik with the guards that it has.
            Err(why) => return vec![config.warning("InvalidValues", format!("{why:.500}; the earlier values stay"))],
        };

        // The address and the warnings are about the real Traefik.
        if !self.serves_resources {
            (self.chart.addresses, self.chart.pool) = Default::default();
            return Vec::new();
        }

        let mut warnings = Vec::new();
        if !unused.is_empty() {
            let named: Vec<String> = unused.iter().take(VALUES_NAMED_MAX).map(|name| format!("{name:.80}")).collect();
            let more = if unused.len() > named.len() { ", and more" } else { "" };
            let message = format!("these values have no effect on the built-in ingress: {}{more}", named.join(", "));
            warnings.push(config.warning("UnsupportedValues", message));
        }
        if self.chart.is_internal {
            let message = "these values give Traefik no port outside the cluster, so the ingress answers only pods";
            warnings.push(config.warning("NotExposed", message));
        }
        warnings
    }
}

/// Returns the routes that this version leaves unserved until somebody agrees, with the reason. `snap` has the routes,
/// the IngressClasses and the [`super::INSTALLATION_KINDS`], also of a cluster that has not been upgraded yet.
pub fn held_routes(snap: &Snapshot) -> Option<(Vec<String>, String)> {
    let state = State { real_traefik: installations::find(snap).for_cluster, ..State::of(snap) };
    let mut names = Vec::new();
    for kind in route_kinds() {
        let prefix = kind.resource().prefix();
        for route in snap.range(&prefix) {
            let rule = route.tree().items("spec.routes").first().map(|first| format!(": {:.200}", first.text("match")));
            names.push(format!("{}{}", Source { kind, object: route.clone() }, rule.unwrap_or_default()));
        }
    }
    state.why_held().filter(|_| !names.is_empty()).map(|why| (names, why))
}

/// What the values of the chart keep from clients under this version, and not under the running one.
#[derive(Default)]
pub struct Restrictions {
    /// This value is not understood, and so closes an entry point.
    pub unknown_value: Option<String>,
    /// The values that take effect, each with its consequence.
    pub followed: Vec<&'static str>,
}

/// `snap` has the packaged IngressClass, the HelmChartConfig and the Secrets of its values.
pub fn new_restrictions(snap: &Snapshot) -> Restrictions {
    let State { has_served, chart: running, .. } = State::of(snap);
    let config = snap.object(&CHART_CONFIG.key(CHART_NAMESPACE, super::CLASS)).filter(|_| has_served);
    let Some((chart, _)) = config.and_then(|config| Chart::read(snap, config).ok()) else {
        return Restrictions::default();
    };

    let is_open = |name: &str| running.entry_points.get(name).is_none_or(|it| it.closed_by.is_none());
    let mut open_so_far = chart.entry_points.iter().filter(|(name, _)| is_open(name));
    let refusals = |it: &Chart| (it.refuses_external_names_of_ingresses, it.refuses_external_names_of_routes);
    let changes = [
        (
            chart.ingresses != running.ingresses,
            "providers.kubernetesIngress will unpublish the Ingresses that it excludes",
        ),
        (chart.is_internal && !running.is_internal, "with these values of service, the ingress will answer only pods"),
        (
            chart.only_addresses != running.only_addresses,
            "with these values of service, the ingress will answer other clients than pods only at service.externalIPs",
        ),
        (refusals(&chart) != refusals(&running), "allowExternalNameServices will close the routes to ExternalNames"),
    ];
    Restrictions {
        unknown_value: open_so_far.find_map(|(_, it)| it.closed_by.clone()),
        followed: changes.into_iter().filter_map(|(is_new, change)| is_new.then_some(change)).collect(),
    }
}

pub fn how_to_agree() -> String {
    format!(
        "skiff has not served Traefik's resources here so far, and they may be private. To serve them all, run: \
         kubectl annotate --overwrite ingressclass {CLASS} {PREFIX}{SERVES_RESOURCES}=true"
    )
}

/// Disabling the ingress deletes both the class and the role, so the cluster's own age counts too.
fn is_new(snap: &Snapshot, class: &ObjectRef, role: &ObjectRef) -> bool {
    let created = |object: &ObjectRef| object.meta().creation_timestamp;
    let times = created(role).zip(snap.object(&NAMESPACE.key("", CHART_NAMESPACE)).and_then(created));
    created(role) <= created(class) && times.is_none_or(|(role, cluster)| role.secs_since(cluster) <= FIRST_START_SECS)
}

fn has_objects(snap: &Snapshot, prefix: &str) -> bool {
    snap.range(prefix).next().is_some()
}

fn has_routes(snap: &Snapshot, namespace: &str) -> bool {
    route_kinds().any(|kind| has_objects(snap, &kind.resource().namespace_prefix(namespace)))
}

fn is_k3s(text: &str) -> Parsed<bool> {
    match text.to_ascii_lowercase().as_str() {
        "traefik" => Ok(true),
        "nginx" => Ok(false),
        _ => Err("traefik or nginx"),
    }
}

//! The arguments of plugins: a profile's `pluginConfig`.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::field::{Field, Result};
use super::{API_VERSION, INT32_MAX, plugins};
use crate::amounts::Resource;
use crate::framework::SCORE_MAX;
use crate::plugins::spread::{HARD, SOFT};
use crate::topology::{HOSTNAME, ZONE};
use skiff_object::names::{is_label_value, is_qualified_name};
use skiff_object::view::{NodeAffinity, SpreadConstraint};

/// The highest score of a shape's point.
const SHAPE_SCORE_MAX: i64 = 10;

#[derive(Debug)]
pub struct Args {
    pub strategy: Strategy,
    /// With their weights.
    pub(crate) scored_resources: Vec<(Resource, i64)>,
    pub(crate) balanced_resources: Vec<(Resource, i64)>,
    pub ignored_resources: Vec<String>,
    pub ignored_resource_groups: Vec<String>,
    pub added_affinity: NodeAffinity,
    pub default_constraints: Vec<SpreadConstraint>,
    /// Whether those are the built-in ones.
    pub has_system_constraints: bool,
    pub hard_pod_affinity_weight: i64,
    pub ignore_preferred_terms_of_existing_pods: bool,
    /// Preemption looks for this percentage of the nodes as candidates, and for at least `candidates_min`.
    pub candidates_percentage: usize,
    pub candidates_min: usize,
    pub bind_timeout: Duration,
}

#[derive(Debug)]
pub enum Strategy {
    LeastAllocated,
    MostAllocated,
    /// Points of utilization and score, both from 0 to 100, by rising utilization.
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

impl Default for Args {
    fn default() -> Self {
        let soft = |key: &str, max_skew| SpreadConstraint {
            max_skew,
            topology_key: key.into(),
            when_unsatisfiable: SOFT.into(),
            ..SpreadConstraint::default()
        };
        Self {
            strategy: Strategy::LeastAllocated,
            scored_resources: default_resources(),
            balanced_resources: default_resources(),
            ignored_resources: Vec::new(),
            ignored_resource_groups: Vec::new(),
            added_affinity: NodeAffinity::default(),
            default_constraints: vec![soft(HOSTNAME, 3), soft(ZONE, 5)],
            has_system_constraints: true,
            hard_pod_affinity_weight: 1,
            ignore_preferred_terms_of_existing_pods: false,
            candidates_percentage: 10,
            candidates_min: 100,
            bind_timeout: Duration::from_secs(600),
        }
    }
}

impl Args {
    /// Whether the filter for resources leaves this one out. Only extended resources can be ignored.
    pub(crate) fn ignores(&self, resource: &str) -> bool {
        extended_group(resource).is_some_and(|group| {
            self.ignored_resources.iter().any(|name| name == resource)
                || self.ignored_resource_groups.iter().any(|name| name == group)
        })
    }

    pub(super) fn read(list: &Field) -> Result<Self> {
        let mut all = Self::default();
        let mut seen = Vec::new();
        for entry in list.items()? {
            entry.only(&["name", "args"])?;
            let name = entry.get("name").required_text()?;
            if seen.contains(&name) {
                return Err(entry.problem(format!("{name} is configured twice")));
            }
            seen.push(name);
            all.read_plugin(name, &entry)?;
        }
        Ok(all)
    }

    fn read_plugin(&mut self, name: &str, entry: &Field) -> Result<()> {
        let args = entry.get("args");
        let only = |keys: &[&str]| {
            args.only(&[keys, &["apiVersion", "kind"]].concat())?;
            args.get("apiVersion").one_of(&["", API_VERSION])?;
            args.get("kind").one_of(&["", &format!("{name}Args")]).map(drop)
        };
        match name {
            "NodeResourcesFit" => {
                only(&["scoringStrategy", "ignoredResources", "ignoredResourceGroups"])?;
                self.read_fit(&args)?;
            }
            "NodeResourcesBalancedAllocation" => {
                only(&["resources"])?;
                self.balanced_resources = resources(&args.get("resources"), 1)?;
                let listed = &self.balanced_resources;
                let is_repeated = (1..listed.len()).any(|index| listed[..index].contains(&listed[index]));
                args.get("resources").check(is_repeated.then_some("a resource is listed twice"))?;
            }
            "NodeAffinity" => {
                only(&["addedAffinity"])?;
                self.added_affinity = node_affinity(&args.get("addedAffinity"))?;
            }
            "PodTopologySpread" => {
                only(&["defaultingType", "defaultConstraints"])?;
                self.read_spread(&args)?;
            }
            "InterPodAffinity" => {
                only(&["hardPodAffinityWeight", "ignorePreferredTermsOfExistingPods"])?;
                self.hard_pod_affinity_weight = args.get("hardPodAffinityWeight").number(0..=100, 1)?;
                self.ignore_preferred_terms_of_existing_pods = args.get("ignorePreferredTermsOfExistingPods").flag()?;
            }
            "DefaultPreemption" => {
                only(&["minCandidateNodesPercentage", "minCandidateNodesAbsolute"])?;
                let percentage =
                    args.get("minCandidateNodesPercentage").number(0..=100, self.candidates_percentage as i64)?;
                let least = i64::from(percentage == 0);
                let min =
                    args.get("minCandidateNodesAbsolute").number(least..=INT32_MAX, self.candidates_min as i64)?;
                self.candidates_percentage = percentage as usize;
                self.candidates_min = min as usize;
            }
            "VolumeBinding" => {
                only(&["bindTimeoutSeconds", "shape"])?;
                let seconds =
                    args.get("bindTimeoutSeconds").number(0..=INT32_MAX, self.bind_timeout.as_secs() as i64)?;
                self.bind_timeout = Duration::from_secs(seconds as u64);
                args.get("shape").ignore("nodes are not scored by their storage capacity");
            }
            "DynamicResources" => {
                only(&["filterTimeout", "bindingTimeout"])?;
                args.get("filterTimeout").ignore("the search for devices is limited by its steps");
                args.get("bindingTimeout").ignore("the time for binding conditions is fixed");
            }
            _ if plugins::is_known(name) => args.ignore("the plugin has no arguments"),
            // Upstream passes over these too, such as the arguments of a plugin that another build has.
            _ => entry.warn(format!("has no effect: there is no plugin {name:?}")),
        }
        Ok(())
    }

    fn read_fit(&mut self, args: &Field) -> Result<()> {
        for item in args.get("ignoredResources").items()? {
            self.ignored_resources.push(qualified_name(&item)?.into());
        }
        for item in args.get("ignoredResourceGroups").items()? {
            item.check(item.text()?.contains('/').then_some("a group has no slash"))?;
            self.ignored_resource_groups.push(qualified_name(&item)?.into());
        }

        let strategy = args.get("scoringStrategy");
        if !strategy.is_set() {
            return Ok(());
        }
        strategy.only(&["type", "resources", "requestedToCapacityRatio"])?;
        self.scored_resources = resources(&strategy.get("resources"), 100)?;
        let ratio = strategy.get("requestedToCapacityRatio");
        self.strategy =
            match strategy.get("type").one_of(&["LeastAllocated", "MostAllocated", "RequestedToCapacityRatio"])? {
                "RequestedToCapacityRatio" => Strategy::RequestedToCapacityRatio(shape(&ratio)?),
                _ if ratio.is_set() => return Err(ratio.problem("needs the type RequestedToCapacityRatio")),
                "MostAllocated" => Strategy::MostAllocated,
                _ => Strategy::LeastAllocated,
            };
        Ok(())
    }

    fn read_spread(&mut self, args: &Field) -> Result<()> {
        let list = args.get("defaultConstraints");
        let items = list.items()?;
        if args.get("defaultingType").one_of(&["", "System", "List"])? != "List" {
            return list.check((!items.is_empty()).then_some("needs defaultingType: List"));
        }

        self.has_system_constraints = false;
        self.default_constraints.clear();
        for item in items {
            let new = constraint(&item)?;
            let is_same = |old: &SpreadConstraint| {
                old.topology_key == new.topology_key && old.when_unsatisfiable == new.when_unsatisfiable
            };
            if self.default_constraints.iter().any(is_same) {
                return Err(item.problem("another constraint has this topologyKey and whenUnsatisfiable"));
            }
            self.default_constraints.push(new);
        }
        Ok(())
    }
}

/// `example.com` of `example.com/gpu`. `None` for the resources of Kubernetes itself.
pub fn extended_group(resource: &str) -> Option<&str> {
    resource.split_once('/').map(|(group, _)| group).filter(|group| !group.ends_with("kubernetes.io"))
}

fn default_resources() -> Vec<(Resource, i64)> {
    vec![(Resource::Cpu, 1), (Resource::Memory, 1)]
}

fn resources(list: &Field, weight_max: i64) -> Result<Vec<(Resource, i64)>> {
    let mut resources = Vec::new();
    for item in list.items()? {
        item.only(&["name", "weight"])?;
        let resource = Resource::named(qualified_name(&item.get("name"))?);
        resources.push((resource, item.get("weight").number(0..=weight_max, 1)?.max(1)));
    }
    Ok(if resources.is_empty() { default_resources() } else { resources })
}

fn shape(ratio: &Field) -> Result<Vec<(i64, i64)>> {
    ratio.only(&["shape"])?;
    let mut points: Vec<(i64, i64)> = Vec::new();
    for point in ratio.get("shape").items()? {
        point.only(&["utilization", "score"])?;
        let utilization = point.get("utilization").number(0..=100, 0)?;
        point.check(points.last().filter(|(last, _)| *last >= utilization).map(|_| "the utilization must rise"))?;
        let score = point.get("score").number(0..=SHAPE_SCORE_MAX, 0)?;
        points.push((utilization, score * SCORE_MAX / SHAPE_SCORE_MAX));
    }
    ratio.get("shape").check(points.is_empty().then_some("needs a point"))?;
    Ok(points)
}

fn constraint(item: &Field) -> Result<SpreadConstraint> {
    let selector = item.get("labelSelector");
    selector.check(selector.is_set().then_some("must be absent: it follows from each pod's Services and owner"))?;
    let policies = ["nodeAffinityPolicy", "nodeTaintsPolicy"];
    item.only(
        &[
            &["maxSkew", "topologyKey", "whenUnsatisfiable", "minDomains", "matchLabelKeys", "labelSelector"],
            &policies[..],
        ]
        .concat(),
    )?;

    item.get("maxSkew").number(1..=INT32_MAX, 0)?;
    item.get("minDomains").number(1..=INT32_MAX, 1)?;
    qualified_name(&item.get("topologyKey"))?;
    item.get("whenUnsatisfiable").one_of(&[HARD, SOFT])?;
    for policy in policies {
        item.get(policy).one_of(&["", "Honor", "Ignore"])?;
    }
    item.get("matchLabelKeys").ignore("the selector follows from each pod's Services and owner");
    view(item)
}

fn node_affinity(field: &Field) -> Result<NodeAffinity> {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
    if !field.is_set() {
        return Ok(NodeAffinity::default());
    }
    field.only(&[REQUIRED, PREFERRED])?;
    field.get(REQUIRED).only(&["nodeSelectorTerms"])?;
    field.get(REQUIRED).get("nodeSelectorTerms").items()?.iter().try_for_each(check_node_term)?;
    for item in field.get(PREFERRED).items()? {
        item.only(&["weight", "preference"])?;
        item.get("weight").number(0..=INT32_MAX, 0)?;
        check_node_term(&item.get("preference"))?;
    }
    view(field)
}

fn check_node_term(term: &Field) -> Result<()> {
    term.only(&["matchExpressions", "matchFields"])?;
    for item in term.get("matchFields").items()? {
        item.get("key").one_of(&["metadata.name"])?;
        check_requirement(&item, &["In", "NotIn"])?;
        if item.get("values").items()?.len() > 1 {
            item.get("values").warn("upstream accepts only one name");
        }
    }
    for item in term.get("matchExpressions").items()? {
        qualified_name(&item.get("key"))?;
        check_requirement(&item, &["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"])?;
    }
    Ok(())
}

fn check_requirement(item: &Field, operators: &[&str]) -> Result<()> {
    item.only(&["key", "operator", "values"])?;
    let values = item.get("values").items()?.iter().map(Field::text).collect::<Result<Vec<_>>>()?;
    if values.iter().any(|value| !is_label_value(value).is_empty()) && item.get("key").text()? != "metadata.name" {
        item.get("values").warn("no label can have one of these values");
    }
    let why = match (item.get("operator").one_of(operators)?, values.as_slice()) {
        ("In" | "NotIn", []) => Some("needs a value"),
        ("Exists" | "DoesNotExist", [_, ..]) => Some("must be empty for this operator"),
        ("Gt" | "Lt", [one]) if one.parse::<i64>().is_ok() => None,
        ("Gt" | "Lt", _) => Some("needs one integer"),
        _ => None,
    };
    item.get("values").check(why)
}

fn qualified_name<'d>(field: &Field<'d>) -> Result<&'d str> {
    let name = field.required_text()?;
    field.check(is_qualified_name(name))?;
    Ok(name)
}

/// Through JSON, for which the views' parsers are compiled anyway.
fn view<T: DeserializeOwned>(field: &Field) -> Result<T> {
    // The tree keeps one of the entries that several merged maps have.
    let tree = serde_json::to_value(field.node);
    tree.and_then(|tree| serde_json::from_slice(&serde_json::to_vec(&tree)?)).map_err(|why| field.problem(why))
}

//! The configuration in effect, with its defaults, under the names that the file has.

use super::{Args, Config, ExtenderConfig, Profile, Strategy};
use crate::amounts::Resource;
use skiff_object::tree::{Tree, json};
use skiff_object::view::SpreadConstraint;

impl Config {
    /// For the log. It has no keys or certificates, and no `addedAffinity`.
    pub fn effective(&self) -> Tree {
        json!({
            "podInitialBackoffSeconds": self.backoff.min.as_secs(),
            "podMaxBackoffSeconds": self.backoff.max.as_secs(),
            "profiles": self.profiles.iter().map(profile).collect::<Vec<_>>(),
            "extenders": self.extenders.iter().map(extender).collect::<Vec<_>>(),
        })
    }
}

fn profile(profile: &Profile) -> Tree {
    let scores = profile.scores.iter().map(|(score, weight)| json!({"name": score.name, "weight": *weight}));
    json!({
        "schedulerName": profile.name,
        "percentageOfNodesToScore": profile.percentage_of_nodes_to_score,
        "filter": profile.filters.iter().map(|filter| filter.name).collect::<Vec<_>>(),
        "score": scores.collect::<Vec<_>>(),
        "preempts": profile.preempts,
        "args": args(&profile.args),
    })
}

fn args(args: &Args) -> Tree {
    let (strategy, shape) = match &args.strategy {
        Strategy::LeastAllocated => ("LeastAllocated", &[][..]),
        Strategy::MostAllocated => ("MostAllocated", &[][..]),
        Strategy::RequestedToCapacityRatio(shape) => ("RequestedToCapacityRatio", &shape[..]),
    };
    let shape = shape.iter().map(|(utilization, score)| json!({"utilization": *utilization, "score": *score}));
    let constraints = args.default_constraints.iter().filter(|_| !args.has_system_constraints).map(constraint);

    json!({
        "scoringStrategy": strategy,
        "shape": shape.collect::<Vec<_>>(),
        "scoredResources": resources(&args.scored_resources),
        "balancedResources": resources(&args.balanced_resources),
        "ignoredResources": args.ignored_resources,
        "ignoredResourceGroups": args.ignored_resource_groups,
        "defaultingType": if args.has_system_constraints { "System" } else { "List" },
        "defaultConstraints": constraints.collect::<Vec<_>>(),
        "hardPodAffinityWeight": args.hard_pod_affinity_weight,
        "ignorePreferredTermsOfExistingPods": args.ignore_preferred_terms_of_existing_pods,
        "minCandidateNodesPercentage": args.candidates_percentage,
        "minCandidateNodesAbsolute": args.candidates_min,
        "bindTimeoutSeconds": args.bind_timeout.as_secs(),
    })
}

fn constraint(constraint: &SpreadConstraint) -> Tree {
    json!({
        "maxSkew": constraint.max_skew,
        "topologyKey": constraint.topology_key,
        "whenUnsatisfiable": constraint.when_unsatisfiable,
    })
}

fn resources(weighted: &[(Resource, i64)]) -> Vec<Tree> {
    weighted.iter().map(|(resource, weight)| json!({"name": resource_name(resource), "weight": *weight})).collect()
}

fn resource_name(resource: &Resource) -> &str {
    match resource {
        Resource::Cpu => "cpu",
        Resource::Memory => "memory",
        Resource::Storage => "ephemeral-storage",
        Resource::Other(name) => name,
    }
}

fn extender(extender: &ExtenderConfig) -> Tree {
    json!({
        "filterVerb": extender.filter_verb,
        "prioritizeVerb": extender.prioritize_verb,
        "preemptVerb": extender.preempt_verb,
        "bindVerb": extender.bind_verb,
        "weight": extender.weight,
        "httpTimeoutSeconds": extender.timeout.as_secs_f64(),
        "nodeCacheCapable": extender.is_node_cache_capable,
        "ignorable": extender.is_ignorable,
        "managedResources": extender.managed_resources,
    })
}

//! QoS classes.

use crate::spec::{NodePod, PodSpec, Resources};
use skiff_object::quantity::Quantity;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QosClass {
    /// Every container has equal requests and limits for CPU and memory.
    Guaranteed,
    Burstable,
    /// No container has requests or limits.
    BestEffort,
}

impl QosClass {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }

    /// The class in the pod's status, which is immutable. Static pods have no status.
    pub fn of_pod(pod: &NodePod) -> Self {
        let mut all = [Self::Guaranteed, Self::Burstable, Self::BestEffort].into_iter();
        all.find(|class| pod.status["qosClass"] == class.as_str()).unwrap_or_else(|| Self::of(&pod.spec))
    }

    pub fn of(spec: &PodSpec) -> Self {
        let of_containers = || spec.init_containers.iter().chain(&spec.containers).map(|one| &one.resources);
        let all: Vec<&Resources> = match &spec.resources {
            Some(resources) => vec![resources],
            None => of_containers().collect(),
        };
        if !all.iter().any(|resources| amounts(resources).next().is_some()) {
            return Self::BestEffort;
        }
        if all.iter().all(|resources| is_guaranteed(resources)) { Self::Guaranteed } else { Self::Burstable }
    }
}

/// CPU and memory quantities greater than zero.
fn amounts(resources: &Resources) -> impl Iterator<Item = Quantity> {
    let both = resources.requests.iter().chain(&resources.limits);
    both.filter(|(name, _)| matches!(*name, "cpu" | "memory"))
        .filter_map(|(_, amount)| Quantity::parse(amount).ok())
        .filter(|amount| !amount.is_zero())
}

fn is_guaranteed(resources: &Resources) -> bool {
    ["cpu", "memory"].iter().all(|name| {
        let amount = |list: &skiff_object::StringMap| Quantity::parse(list.get(name)?).ok();
        let limit = amount(&resources.limits).filter(|limit| !limit.is_zero());
        // Requests default to limits.
        limit.is_some_and(|limit| amount(&resources.requests).is_none_or(|request| request == limit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class_of(containers: &[(&str, &str)]) -> QosClass {
        let parse = |text: &str| text.split_whitespace().filter_map(|pair| pair.split_once('=')).collect();
        let containers = containers.iter().map(|(requests, limits)| crate::spec::Container {
            resources: Resources { requests: parse(requests), limits: parse(limits), claims: Vec::new() },
            ..Default::default()
        });
        QosClass::of(&PodSpec { containers: containers.collect(), ..PodSpec::default() })
    }

    #[test]
    fn the_weakest_container_decides() {
        assert_eq!(class_of(&[("", "")]), QosClass::BestEffort);
        assert_eq!(class_of(&[("cpu=1 memory=1Gi", "cpu=1000m memory=1024Mi")]), QosClass::Guaranteed);
        assert_eq!(class_of(&[("cpu=1 memory=1Gi", "cpu=1 memory=1Gi"), ("", "")]), QosClass::Burstable);
        assert_eq!(class_of(&[("cpu=0", "")]), QosClass::BestEffort);
    }
}

//! The downward API: pod fields and container resources.

use std::net::IpAddr;
use std::sync::LazyLock;

use regex_automata::meta::Regex;

use crate::spec::container::ResourceFieldRef;
use crate::spec::{Container, NodePod};
use crate::totals::{millis, whole};
use skiff_object::quantity::Quantity;
use skiff_object::{StringMap, Tree};

/// Values of the downward API that only the kubelet knows.
#[derive(Clone, Debug, Default)]
pub struct OnNode {
    pub pod_ips: Vec<String>,
    pub host_ips: Vec<IpAddr>,
    /// Default for missing limits.
    pub allocatable: StringMap,
}

/// Resolves a `fieldRef`.
pub fn field(pod: &NodePod, on_node: &OnNode, path: &str) -> Result<String, String> {
    if let Some((map, key)) = subscripted(path) {
        return match map {
            "metadata.labels" => Ok(pod.metadata.labels.get(key).unwrap_or_default().to_owned()),
            "metadata.annotations" => Ok(pod.metadata.annotations.get(key).unwrap_or_default().to_owned()),
            _ => Err(format!("fieldPath {path:?} does not support subscript")),
        };
    }
    let joined = |ips: Vec<String>| ips.join(",");
    let host_ips = || on_node.host_ips.iter().map(IpAddr::to_string).collect::<Vec<_>>();
    let pod_ips = || if pod.spec.host_network { host_ips() } else { on_node.pod_ips.clone() };
    Ok(match path {
        "metadata.name" => pod.metadata.name.clone(),
        "metadata.namespace" => pod.metadata.namespace.clone(),
        "metadata.uid" => pod.metadata.uid.clone(),
        "metadata.labels" => map_lines(&pod.metadata.labels),
        "metadata.annotations" => map_lines(&pod.metadata.annotations),
        "spec.nodeName" => pod.spec.node_name.clone(),
        "spec.serviceAccountName" => pod.spec.service_account_name.clone(),
        "status.hostIP" => host_ips().into_iter().next().unwrap_or_default(),
        "status.hostIPs" => joined(host_ips()),
        "status.podIP" => pod_ips().into_iter().next().unwrap_or_default(),
        "status.podIPs" => joined(pod_ips()),
        _ => return Err(format!("unsupported fieldPath: {path}")),
    })
}

/// Splits `metadata.labels['key']`.
fn subscripted(path: &str) -> Option<(&str, &str)> {
    let (map, rest) = path.strip_suffix("']")?.split_once("['")?;
    Some((map, rest))
}

/// Formats a map as lines `key="value"`, sorted by key.
fn map_lines(map: &StringMap) -> String {
    let lines: Vec<String> = map.iter().map(|(key, value)| format!("{key}={}", go_quoted(value))).collect();
    lines.join("\n")
}

/// A string literal of Go: programs read these files with `strconv.Unquote`.
fn go_quoted(text: &str) -> String {
    let escaped = |letter: char| match (letter, u32::from(letter)) {
        ('"' | '\\' | '\n' | '\r' | '\t', _) => letter.escape_default().to_string(),
        (_, 0x07) => r"\a".to_owned(),
        (_, 0x08) => r"\b".to_owned(),
        (_, 0x0b) => r"\v".to_owned(),
        (_, 0x0c) => r"\f".to_owned(),
        (_, code @ (..0x20 | 0x7f)) => format!(r"\x{code:02x}"),
        _ if letter.is_ascii() || is_printable(letter) => letter.to_string(),
        (_, code @ ..0x1_0000) => format!(r"\u{code:04x}"),
        (_, code) => format!(r"\U{code:08x}"),
    };
    format!("\"{}\"", text.chars().map(escaped).collect::<String>())
}

/// These are the categories of Go's `strconv.IsPrint`.
fn is_printable(letter: char) -> bool {
    static PRINTABLE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"[\pL\pM\pN\pP\pS]").expect("a valid class"));
    PRINTABLE.is_match(letter.encode_utf8(&mut [0; 4]).as_bytes())
}

/// Defaults for limits that a container does not set: pod-level limits, then Node Allocatable.
pub fn default_limits(pod: &NodePod, on_node: &OnNode) -> StringMap {
    let mut limits = on_node.allocatable.clone();
    let of_pod = pod.spec.resources.iter().flat_map(|resources| resources.limits.iter());
    for (name, amount) in of_pod.filter(|(name, _)| matches!(*name, "cpu" | "memory")) {
        if limits.contains_key(name) && millis(&[(name, amount)].into(), name) > 0 {
            limits.insert(name, amount);
        }
    }
    limits
}

/// Resolves a `resourceFieldRef`, rounded up to the divisor. `defaults` replace missing limits.
pub fn resource(container: &Container, defaults: &StringMap, reference: &ResourceFieldRef) -> Result<String, String> {
    let divisor = match &reference.divisor {
        Some(Tree::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None => String::new(),
    };
    let unsupported = || format!("unsupported container resource : {}", reference.resource);
    let (list, name) = reference.resource.split_once('.').ok_or_else(unsupported)?;
    let resources = &container.resources;
    let amounts = match list {
        "limits" => &resources.limits,
        "requests" => &resources.requests,
        _ => return Err(unsupported()),
    };
    let can_be_open = list == "limits" && matches!(name, "cpu" | "memory" | "ephemeral-storage");
    let amounts = if can_be_open && millis(amounts, name) == 0 { defaults } else { amounts };
    let divisor = Quantity::parse(if matches!(divisor.as_str(), "" | "0") { "1" } else { &divisor })
        .map_err(|_| format!("bad divisor of {}", reference.resource))?;
    let (amount, unit) = match name {
        "cpu" => (millis(amounts, name), divisor.millis()),
        _ => (whole(amounts, name), divisor.value()),
    };
    let unit = unit.max(1);
    Ok((amount / unit + i64::from(amount % unit != 0)).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_and_subscripts_are_read_and_others_refused() {
        let pod: NodePod = serde_json::from_value(serde_json::json!({
            "metadata": {"name": "p", "labels": {"a": "1", "b": "x\"y"}}, "spec": {"nodeName": "n1"}
        }))
        .unwrap();
        let on_node = OnNode { pod_ips: vec!["10.0.0.2".into()], ..OnNode::default() };
        let read = |path| field(&pod, &on_node, path);
        assert_eq!(read("metadata.labels").unwrap(), "a=\"1\"\nb=\"x\\\"y\"");
        assert_eq!(read("metadata.labels['a']").unwrap(), "1");
        assert_eq!(read("status.podIP").unwrap(), "10.0.0.2");
        assert!(read("spec.containers").is_err());
    }

    #[test]
    fn amounts_are_rounded_up_and_default_to_the_node() {
        let mut container = Container::default();
        container.resources.limits.insert("cpu", "1250m");
        let on_node = OnNode { allocatable: [("memory", "2Gi"), ("cpu", "8")].into(), ..OnNode::default() };
        let limited = serde_json::json!({"spec": {"resources": {"limits": {"memory": "1Gi", "cpu": "4"}}}});
        let (pod, limited) = (NodePod::default(), serde_json::from_value::<NodePod>(limited).unwrap());
        let read_in = |pod: &NodePod, resource_name: &str, divisor: &str| {
            let reference = ResourceFieldRef {
                resource: resource_name.into(),
                divisor: Some(divisor.into()),
                ..ResourceFieldRef::default()
            };
            resource(&container, &default_limits(pod, &on_node), &reference).unwrap()
        };
        let read = |resource_name: &str, divisor: &str| read_in(&pod, resource_name, divisor);
        assert_eq!(read("limits.cpu", "0"), "2");
        assert_eq!(read("limits.cpu", "1m"), "1250");
        assert_eq!(read("limits.memory", "1Mi"), "2048");
        assert_eq!(read("limits.hugepages-2Mi", "1Mi"), "0");
        assert_eq!(read_in(&limited, "limits.memory", "1Mi"), "1024");
        assert_eq!(read_in(&limited, "limits.cpu", "1"), "2", "the container's own limit counts");
    }

    #[test]
    fn values_are_quoted_as_go_reads_them() {
        assert_eq!(go_quoted("it's\n\u{7}\u{1b}\0\u{7f}"), r#""it's\n\a\x1b\x00\x7f""#);
        assert_eq!(go_quoted("\u{a0}\u{200b}\u{e0001}"), r#""\u00a0\u200b\U000e0001""#);
        assert_eq!(go_quoted("é e\u{301} 🙂"), "\"é e\u{301} 🙂\"");
    }
}

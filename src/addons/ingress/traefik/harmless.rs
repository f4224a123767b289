//! The values of Traefik's chart that keep no client out, so that the ingress can serve without them.
//!
//! Any other value that has no effect may be a guard. Keys are in lower case, and each stands for the keys below it.

use super::values::Values;

/// These values are about Traefik's pod, or ask for what skiff does anyway. They are not even reported.
const IRRELEVANT: &[&str] = &[
    "affinity",
    "autoscaling",
    "commonlabels",
    "core.defaultrulesyntax",
    "deployment",
    "enabled",
    "global.azure",
    "global.cattle",
    "global.checknewversion",
    "global.imagepullsecrets",
    "global.imageregistry",
    "global.notappendxforwardedfor",
    "global.sendanonymoususage",
    "global.systemdefaultregistry",
    "image",
    "ingressclass",
    "livenessprobe",
    "log",
    "logs",
    "nodeselector",
    "persistence",
    "poddisruptionbudget",
    "podsecuritycontext",
    "priorityclassname",
    "providers.kubernetescrd.allowemptyservices",
    "providers.kubernetesgateway.enabled",
    "providers.kubernetesingress.allowemptyservices",
    "providers.kubernetesingress.publishedservice",
    "rbac.aggregateto",
    "rbac.enabled",
    "rbac.podsecuritypolicy",
    "readinessprobe",
    "resources",
    "securitycontext",
    "service.ipfamilies",
    "service.ipfamilypolicy",
    "service.single",
    "service.spec.externaltrafficpolicy",
    "service.spec.ipfamilies",
    "service.spec.ipfamilypolicy",
    "serviceaccount",
    "serviceaccountannotations",
    "startupprobe",
    "tolerations",
    "topologyspreadconstraints",
    "updatestrategy",
];

/// These values add something that skiff lacks. A route that needs a plugin or a file is closed by itself.
const HARMLESS: &[&str] = &[
    "accesslog",
    "additionalvolumemounts",
    "api",
    "certificatesresolvers",
    "certresolvers",
    "dashboard",
    "envfrom",
    "experimental",
    "fullnameoverride",
    "gateway",
    "gatewayclass",
    "ingressroute.dashboard",
    "ingressroute.healthcheck",
    "instancelabeloverride",
    "metrics",
    "nameoverride",
    "ocsp",
    "ping",
    "ports.metrics",
    "ports.traefik",
    "providers.kubernetescrd.nativelbbydefault",
    "providers.kubernetescrd.throttleduration",
    "providers.kubernetesgateway.experimentalchannel",
    "providers.kubernetesgateway.nativelbbydefault",
    "providers.kubernetesgateway.statusaddress",
    "providers.kubernetesingress.ingressendpoint",
    "providers.kubernetesingress.nativelbbydefault",
    "providers.kubernetesingress.strictprefixmatching",
    "providers.kubernetesingress.throttleduration",
    "providers.providersthrottleduration",
    "serverstransport.forwardingtimeouts",
    "serverstransport.maxidleconnsperhost",
    "service.additionalservices",
    "service.annotations.external-dns",
    "service.annotations.metallb.io/allow-shared-ip",
    "service.annotations.metallb.universe.tf/allow-shared-ip",
    "service.annotations.prometheus.io",
    "service.annotations.tailscale.com",
    "service.externalips",
    "service.labels.app",
    "service.loadbalancerclass",
    "service.spec.loadbalancerclass",
    "service.spec.sessionaffinity",
    "tracing",
    "versionoverride",
    "volumes",
];

/// The same for the values of an entry point.
const HARMLESS_OF_PORT: &[&str] = &[
    "allowacmebypass",
    "appprotocol",
    "containerport",
    "expose",
    "exposedport",
    "forwardedheaders.notappendxforwardedfor",
    "http2",
    "http3",
    "nodeport",
    "observability",
    "port",
    "redirections.entrypoint.priority",
    "redirectto.priority",
    "reuseport",
    "targetport",
    "tls.certresolver",
    "tls.domains",
    "transport",
];

/// These values restrict something unless they are false, as they are in a copy of the chart's defaults.
const HARMLESS_IF_FALSE: &[&str] = &[
    "core.stricttlsoptions",
    "providers.kubernetescrd.safenaming",
    "providers.kubernetesingress.disableingressclasslookup",
    "rbac.namespaced",
];

/// Drops the values that need no report. The values that skiff follows have to be taken first.
pub fn discard_irrelevant(values: &mut Values) {
    // Nothing in the block of a feature counts if the feature is turned off.
    let blocks = values.rest().filter_map(|(key, _)| key.strip_suffix(".enabled").filter(|_| values.is_false(key)));
    let mut off: Vec<String> = blocks.filter(|block| !is_below(block, "ports")).map(str::to_owned).collect();
    if !values.has("hub.token") {
        off.push("hub".to_owned());
    }
    off.extend(HARMLESS_IF_FALSE.iter().filter(|key| values.is_false(key)).map(|key| (*key).to_owned()));

    // A Traefik that does not run publishes nothing.
    let stopping =
        Vec::from_iter(["deployment.enabled", "deployment.replicas"].into_iter().filter(|key| values.is_false(key)));
    let is_listed =
        |key: &str| IRRELEVANT.iter().copied().chain(off.iter().map(String::as_str)).any(|it| is_below(key, it));
    values.discard(|key| is_listed(key) && !stopping.contains(&key));
}

pub fn is_harmless(key: &str) -> bool {
    let of_port = key.strip_prefix("ports.").and_then(|rest| rest.split_once('.'));
    HARMLESS.iter().any(|start| is_below(key, start))
        || of_port.is_some_and(|(_, rest)| HARMLESS_OF_PORT.iter().any(|start| is_below(rest, start)))
}

fn is_below(key: &str, start: &str) -> bool {
    key.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '/', '[']))
}

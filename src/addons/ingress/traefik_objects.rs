//! Warns of the objects that configure the Traefik of k3s, in a cluster where the built-in ingress has its place.

use crate::CLASS;
use skiff_client::{ObjectEvent, Snapshot};
use skiff_object::view::Reference;
use skiff_object::{Kind, ObjectRef, TreePath};

static CHART: Kind = Kind::fixed("helm.cattle.io", "v1", "HelmChart", "helmcharts", true);
static CHART_CONFIG: Kind = Kind::fixed("helm.cattle.io", "v1", "HelmChartConfig", "helmchartconfigs", true);

/// Those that have an effect by themselves. The others are named in annotations, which have their own warnings.
static RESOURCES: [Kind; 10] = {
    const fn kind(group: &'static str, kind: &'static str, plural: &'static str) -> Kind {
        Kind::fixed(group, "v1alpha1", kind, plural, true)
    }
    [
        kind("traefik.io", "IngressRoute", "ingressroutes"),
        kind("traefik.io", "IngressRouteTCP", "ingressroutetcps"),
        kind("traefik.io", "IngressRouteUDP", "ingressrouteudps"),
        kind("traefik.io", "TLSOption", "tlsoptions"),
        kind("traefik.io", "TLSStore", "tlsstores"),
        kind("traefik.containo.us", "IngressRoute", "ingressroutes"),
        kind("traefik.containo.us", "IngressRouteTCP", "ingressroutetcps"),
        kind("traefik.containo.us", "IngressRouteUDP", "ingressrouteudps"),
        kind("traefik.containo.us", "TLSOption", "tlsoptions"),
        kind("traefik.containo.us", "TLSStore", "tlsstores"),
    ]
};

/// A word in the values of Traefik's chart, and the setting that does the same.
const SETTINGS: [(&str, &str); 6] = [
    ("redirect", "https-redirect"),
    ("forwardedheaders", "trusted-proxies"),
    ("proxyprotocol", "proxy-protocol"),
    ("defaultcertificate", "default-certificate"),
    ("exposedport", "http-port and https-port"),
    ("access", "access-log"),
];
const SWITCH: &str = "to run Traefik itself, start the servers with --disable traefik and install its chart";
/// Of custom resources.
const WARNINGS_MAX: usize = 100;

/// The kinds whose changes can cause a warning.
pub fn kinds() -> Vec<&'static Kind> {
    RESOURCES.iter().chain([&CHART_CONFIG]).collect()
}

pub fn warnings(snap: &Snapshot) -> Vec<ObjectEvent> {
    let warning = |kind: &Kind, object: &ObjectRef, message: String| {
        ObjectEvent::warning(Reference::to(kind, object), "NotServed", message)
    };
    let mut warnings = Vec::new();
    for kind in &RESOURCES {
        let prefix = kind.resource().prefix();
        for object in snap.range(&prefix).take(WARNINGS_MAX - warnings.len()) {
            let message = format!("the built-in ingress does not read the custom resources of Traefik; {SWITCH}");
            warnings.push(warning(kind, object, message));
        }
    }
    if !warnings.is_empty() && has_traefik(snap) {
        warnings.clear();
    }

    // With a chart of the user's, the values go to that.
    if let Some(config) = snap.object(&CHART_CONFIG.key("kube-system", "traefik"))
        && snap.object(&CHART.key("kube-system", "traefik")).is_none()
    {
        warnings.push(warning(&CHART_CONFIG, config, advice(config)));
    }
    warnings
}

fn advice(config: &ObjectRef) -> String {
    let values = config.tree().at("spec").map(|spec| spec.to_string().to_lowercase()).unwrap_or_default();
    let mentioned = SETTINGS.iter().filter(|(word, _)| values.contains(word));
    let settings: Vec<String> = mentioned.map(|(_, setting)| format!("ingress.skiff.io/{setting}")).collect();
    let here = if settings.is_empty() { String::new() } else { format!(", here {}", settings.join(", ")) };
    format!(
        "none of these values has an effect: the built-in ingress replaces Traefik, and its settings are annotations \
         of the IngressClass {CLASS}{here}; {SWITCH}"
    )
}

fn has_traefik(snap: &Snapshot) -> bool {
    let mut workloads = snap.range("deployments.apps/").chain(snap.range("daemonsets.apps/"));
    workloads
        .any(|it| it.key().name().contains("traefik") || it.meta().label("app.kubernetes.io/name") == Some("traefik"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;
    use skiff_object::{Key, Object, Revision, Timestamp};

    fn messages(keys: &[&str]) -> Vec<String> {
        let body = json!({"spec": {"valuesContent": "ports: {web: {redirectTo: {port: websecure}}}"}}).to_string();
        let objects = keys.iter().map(|key| Object::new(Key::parse(key).unwrap(), Revision(1), body.clone().into()));
        warnings(&Snapshot::of(objects, Timestamp::UNIX_EPOCH)).into_iter().map(|event| event.message).collect()
    }

    #[test]
    fn values_without_a_chart_are_reported_with_the_setting_that_replaces_them() {
        let config = "helmchartconfigs.helm.cattle.io/kube-system/traefik";
        assert!(messages(&[config])[0].contains("IngressClass skiff, here ingress.skiff.io/https-redirect;"));
        assert!(messages(&[config, "helmcharts.helm.cattle.io/kube-system/traefik"]).is_empty());
    }

    #[test]
    fn custom_resources_are_reported_unless_a_traefik_runs() {
        let route = "ingressroutes.traefik.io/shop/web";
        assert!(messages(&[route, "deployments.apps/shop/web"])[0].contains("--disable traefik"));
        assert!(messages(&[route, "daemonsets.apps/edge/traefik"]).is_empty());
    }
}

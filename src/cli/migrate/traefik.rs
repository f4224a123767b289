//! Keeps the source's Traefik for the objects that only Traefik understands, and says when it could be replaced.

use skiff_object::ObjectRef;

use super::{Plan, unsupported};

const GROUPS: [&str; 2] = [".traefik.io", ".traefik.containo.us"];
/// Each names a custom resource of Traefik.
const ANNOTATIONS: [&str; 4] =
    ["router.middlewares", "router.tls.options", "service.middlewares", "service.serverstransport"];
const ANNOTATION_PREFIX: &str = "traefik.ingress.kubernetes.io/";
/// Of the objects that a warning names.
const NAMED_MAX: usize = 10;

/// The built-in ingress reads none of Traefik's custom resources. They work only if the cluster keeps a Traefik.
pub fn keep_if_needed(plan: &mut Plan) {
    let keys: Vec<String> =
        plan.objects.iter().filter(|(_, it)| needs_traefik(it)).map(|(key, _)| key.clone()).collect();
    let has_traefik = unsupported::images(&plan.objects).iter().any(|image| is_traefik(image));

    match (has_traefik, keys.is_empty()) {
        (true, false) => {
            // Wherever it runs, it has the ports and the Ingresses.
            plan.flags.add("disable", "traefik");
            let named = keys[..keys.len().min(NAMED_MAX)].join(", ");
            let rest = if keys.len() > NAMED_MAX { ", and more" } else { "" };
            plan.warnings.push(format!(
                "the source's Traefik is kept in place of the built-in ingress, which cannot serve {named}{rest}"
            ));
        }
        (true, true) if plan.objects.contains_key("services/kube-system/traefik") => plan.warnings.push(
            "the source's Traefik is kept, but none of its custom resources is in use: docs/tasks/ingress.md shows \
             how to replace it with the built-in ingress"
                .into(),
        ),
        (false, false) => plan.unsupported.entry("needs Traefik's custom resources".into()).or_default().extend(keys),
        (_, true) => (),
    }
}

fn needs_traefik(object: &ObjectRef) -> bool {
    let key = object.key();
    match key.resource() {
        "ingresses.networking.k8s.io" | "services" => {
            let mut names = object.meta().annotations.keys().filter_map(|key| key.strip_prefix(ANNOTATION_PREFIX));
            names.any(|name| ANNOTATIONS.iter().any(|known| known.eq_ignore_ascii_case(name)))
        }
        // Traefik's chart creates this route for Traefik itself.
        _ if key.namespace() == "kube-system" && key.name() == "traefik-dashboard" => false,
        resource => GROUPS.iter().any(|group| resource.ends_with(group)),
    }
}

fn is_traefik(image: &str) -> bool {
    let name = image.rsplit('/').next().unwrap_or(image);
    name.split([':', '@']).next().is_some_and(|name| name.ends_with("traefik"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;
    use skiff_object::{Key, Object, Revision, Tree};

    fn plan_with(objects: &[(&str, Tree)]) -> Plan {
        let mut plan = Plan::default();
        for (key, tree) in objects {
            let object = Object::new(Key::parse(key).unwrap(), Revision(1), tree.to_string().into());
            plan.objects.insert((*key).to_owned(), object);
        }
        keep_if_needed(&mut plan);
        plan
    }

    fn traefik(key: &str) -> (&str, Tree) {
        let containers = json!([{"image": "rancher/mirrored-library-traefik:3.3.6"}]);
        (key, json!({"spec": {"template": {"spec": {"containers": containers}}}}))
    }

    #[test]
    fn a_traefik_in_any_namespace_is_kept_for_its_custom_resources() {
        let annotations = json!({"traefik.ingress.kubernetes.io/service.serversTransport": "a-t@kubernetescrd"});
        let service = ("services/a/web", json!({"metadata": {"annotations": annotations}}));
        for user in [("ingressroutes.traefik.io/a/web", json!({})), service] {
            let plan = plan_with(&[user.clone(), traefik("daemonsets.apps/edge/proxy")]);
            assert_eq!(plan.flags.all("disable"), ["traefik"]);
            assert!(plan.warnings[0].ends_with(user.0) && plan.unsupported.is_empty(), "{:?}", plan.warnings);

            let plan = plan_with(std::slice::from_ref(&user));
            assert!(plan.unsupported["needs Traefik's custom resources"].contains(user.0));
        }
    }

    #[test]
    fn the_route_of_traefiks_dashboard_is_no_reason_to_keep_it() {
        let plan = plan_with(&[
            traefik("deployments.apps/kube-system/traefik"),
            ("services/kube-system/traefik", json!({})),
            ("ingressroutes.traefik.io/kube-system/traefik-dashboard", json!({})),
        ]);
        assert!(plan.warnings[0].contains("how to replace it"), "{:?}", plan.warnings);
    }
}

//! Replaces the Traefik of k3s with the built-in ingress if that serves all its routes, and otherwise keeps it.

use skiff_ingress::CLASS as OWN_CLASS;
use skiff_ingress::traefik::{is_traefik_image, takeover};
use skiff_object::kind::INGRESS_CLASS;
use skiff_object::{ObjectRef, TreePath};

use super::source::Source;
use super::{Objects, Plan, convert, filter, unsupported};

const GROUPS: [&str; 2] = [".traefik.io", ".traefik.containo.us"];
/// Each names a custom resource of Traefik.
const ANNOTATIONS: [&str; 4] =
    ["router.middlewares", "router.tls.options", "service.middlewares", "service.serverstransport"];
const ANNOTATION_PREFIX: &str = "traefik.ingress.kubernetes.io/";
/// Of the objects that a warning names.
const NAMED_MAX: usize = 10;

const CLASS: &str = "ingressclasses.networking.k8s.io//traefik";
/// Tunnels and scripts reach Traefik by this name. The built-in ingress has it only in DNS, and with another address.
const SERVICE_NAME: &str = "traefik.kube-system";

pub fn take_over(plan: &mut Plan, source: &Source) {
    let Some((mut objects, removed)) = filter::without_packaged_traefik(&plan.objects) else { return };
    // Without ServiceLB, another controller has given Traefik its address.
    let is_kept = source.path("server/manifests/traefik.yaml.skip").exists()
        || plan.flags.items("disable").any(|name| name == "servicelb" || name == "traefik");
    if is_kept {
        return;
    }

    // The class keeps its name and stays the default, so that no Ingress has to change.
    if let Some(class) = objects.get_mut(CLASS) {
        let mut tree = class.tree();
        tree.set("spec.controller", skiff_ingress::CONTROLLER);
        *class = convert::encode(class.key().clone(), class.revision(), &tree);
    }

    let mut obstacles = obstacles(plan, &objects);
    let mentions_service =
        |object: &ObjectRef| str::from_utf8(&object.bytes()).is_ok_and(|it| it.contains(SERVICE_NAME));
    let users = objects.iter().filter(|(key, object)| !key.starts_with("events") && mentions_service(object));
    obstacles.extend(users.map(|(key, _)| (key.clone(), format!("it names the Service {SERVICE_NAME}"))));
    if !obstacles.is_empty() {
        let named = obstacles
            .iter()
            .take(NAMED_MAX)
            .map(|(key, why)| format!("the source's Traefik is needed by {key}: {why}"));
        return plan.warnings.extend(named);
    }

    // It takes the age of the chart that it replaces, which is older than all Ingresses.
    let (chart, mut class) = (&plan.objects[filter::TRAEFIK_CHART], takeover::class());
    for field in ["metadata.uid", "metadata.creationTimestamp"] {
        class.set(field, chart.tree().text(field));
    }
    let class = convert::encode(INGRESS_CLASS.key("", OWN_CLASS), chart.revision(), &class);
    objects.insert(class.key().as_str().to_owned(), class);

    plan.objects = objects;
    plan.omitted.extend(removed);
    plan.warnings.push(format!(
        "the built-in ingress takes over from Traefik. If a tunnel or a script uses the Service {SERVICE_NAME}, or to \
         keep Traefik for another reason, create server/manifests/traefik.yaml.skip in the source and migrate again"
    ));
}

/// Disables the built-in ingress beside a Traefik that stays, or reports the routes that nothing would serve.
pub fn keep_if_needed(plan: &mut Plan) {
    let keys: Vec<String> =
        plan.objects.iter().filter(|(_, it)| needs_traefik(it)).map(|(key, _)| key.clone()).collect();
    // An application may bring a Traefik for itself, which is no reason to undo a take-over.
    let has_taken_over = plan.objects.contains_key(INGRESS_CLASS.key("", OWN_CLASS).as_str());
    if keys.is_empty() || has_taken_over {
        return;
    }

    if unsupported::images(&plan.objects).iter().any(|image| is_traefik_image(image)) {
        // Wherever it runs, it has the ports and the Ingresses.
        plan.flags.add("disable", "traefik");
        let named = keys[..keys.len().min(NAMED_MAX)].join(", ");
        let rest = if keys.len() > NAMED_MAX { ", and more" } else { "" };
        return plan
            .warnings
            .push(format!("the source's Traefik is kept in place of the built-in ingress, and serves {named}{rest}"));
    }
    for (key, why) in obstacles(plan, &plan.objects).into_iter().filter(|(key, _)| keys.contains(key)) {
        plan.unsupported.entry(format!("needs Traefik: {why}")).or_default().insert(key);
    }
}

fn obstacles(plan: &Plan, objects: &Objects) -> std::collections::BTreeMap<String, String> {
    takeover::obstacles(objects.values(), plan.flags.last("cluster-domain").unwrap_or("cluster.local"))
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
        }
    }

    #[test]
    fn without_a_traefik_only_what_the_ingress_does_not_understand_is_unsupported() {
        let route = |name| json!({"spec": {"routes": [{"match": "Host(`a`)", "middlewares": [{"name": name}]}]}});
        let plan = plan_with(&[
            ("ingressroutes.traefik.io/a/plain", route("zip")),
            ("ingressroutes.traefik.io/a/guarded", route("plugin")),
            ("middlewares.traefik.io/a/zip", json!({"spec": {"compress": {}}})),
            ("middlewares.traefik.io/a/plugin", json!({"spec": {"plugin": {}}})),
        ]);
        let [(why, keys)] = Vec::from_iter(&plan.unsupported)[..] else { panic!("{:?}", plan.unsupported) };
        assert!(why.contains("spec.plugin is not supported"), "{why}");
        assert_eq!(Vec::from_iter(keys), ["ingressroutes.traefik.io/a/guarded"]);
    }
}

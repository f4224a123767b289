//! Why requests do not arrive through an IngressRoute of Traefik. Only the built-in ingress gives a verdict on one.

use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Reader};
use crate::routes::{self, Backend};
use skiff_object::{Kind, ObjectRef, TreePath};

pub static ROUTES: [Kind; 4] = [
    Kind::fixed("traefik.io", "v1alpha1", "IngressRoute", "ingressroutes", true),
    Kind::fixed("traefik.io", "v1alpha1", "IngressRouteTCP", "ingressroutetcps", true),
    Kind::fixed("traefik.containo.us", "v1alpha1", "IngressRoute", "ingressroutes", true),
    Kind::fixed("traefik.containo.us", "v1alpha1", "IngressRouteTCP", "ingressroutetcps", true),
];

pub fn of_route(reader: &Reader<'_>, route: &ObjectRef) -> Option<Problem> {
    let verdict = reader.objects.verdicts.get(route.key()).filter(|_| reader.age_secs(route) >= FAILURE_GRACE_SECS)?;
    if let Some((reason, message)) = verdict.faults.first() {
        let remedy = "Correct what the message names. docs/tasks/traefik.md lists what the built-in ingress supports.";
        return Some(Problem::new(reason, route, message, remedy));
    }

    let tree = reader.tree(route);
    let services = tree.items("spec.routes").iter().flat_map(|rule| rule.items("services"));
    let backends = services.filter(|service| !service.has("namespace")).map(|service| Backend {
        namespace: route.key().namespace(),
        name: service.text("name"),
        port_number: service.int("port").or_else(|| service.text("port").parse().ok()),
        port_name: service.text("port"),
    });
    let backends = backends.filter(|backend| !backend.name.contains(['@', '/']) && !verdict.answers_itself);
    routes::of_backends(reader, route, backends.collect())
}

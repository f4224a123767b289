//! What goes wrong between an Ingress or a route and a backend that is ready.

use crate::problem::Problem;
use crate::reader::{RECENT_SECS, Reader};
use skiff_object::{ObjectRef, Tree, TreePath};

/// The reason of the built-in ingress's Event about a backend that has served none of a route's requests.
const NOTHING_SERVED: &str = "NothingServed";
/// The reason of the Event that withdraws it.
const SERVED: &str = "Served";
/// The reasons of its Events about single requests that fail until the route is changed, each with the remedy.
const REFUSALS: [(&str, &str); 3] = [
    (PATH_DROPPED, KEEP_PATH),
    ("AssetNotRouted", "Set the application's base URL to the path of this route, or give it a host of its own."),
    ("BodyTooLarge", "If that request should pass, raise the annotation `proxy-body-size`."),
];
const PATH_DROPPED: &str = "PathDropped";
const KEEP_PATH: &str = "To take off only a prefix, write the path as `/PREFIX(/|$)(.*)` and the target as `/$2`. \
    To keep the path, remove the annotation. For a backend with only one page, use `pathType: Exact`.";
const REWRITE_TARGET: &str = "nginx.ingress.kubernetes.io/rewrite-target";

/// Only the ingress sees the answers, so here an Event does decide. The ingress repeats it while requests fail.
pub fn of_answers(reader: &Reader<'_>, route: &ObjectRef) -> Option<Problem> {
    let mut events = reader.events(route);
    events.retain(|event| reader.now.secs_since(event.time).abs() < RECENT_SECS);

    let last = events.iter().find(|event| [NOTHING_SERVED, SERVED].contains(&&*event.reason));
    if let Some(event) = last.filter(|event| event.reason == NOTHING_SERVED) {
        let remedy = "See the backend's log. It gets the whole path unless the route rewrites it, and plain HTTP/1.1 \
            unless `backend-protocol` is set. It has to know its public URL, and to trust the headers of a proxy. \
            A request that succeeds ends this report.";
        return Some(Problem::new(NOTHING_SERVED, route, &event.message, remedy));
    }

    let rewrites_to_root = route.meta().annotation(REWRITE_TARGET) == Some("/");
    events.retain(|event| event.reason != PATH_DROPPED || rewrites_to_root);
    events.iter().find_map(|event| {
        let (reason, remedy) = REFUSALS.iter().find(|(reason, _)| *reason == event.reason)?;
        let remedy = format!("{remedy} This report ends 10 minutes after the Event.");
        Some(Problem::new(reason, route, &event.message, &remedy))
    })
}

/// A target that names a group which the path lacks. The target `/` may be meant, so only a request tells against it.
pub fn of_rewrite(ingress: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let target = ingress.meta().annotations.get(REWRITE_TARGET)?;
    let group: usize = target.strip_prefix("/$")?.parse().ok()?;
    let paths = tree.items("spec.rules").iter().flat_map(|rule| rule.items("http.paths"));
    let mut paths = paths.filter(|it| it.text("pathType") != "Exact").map(|it| it.text("path"));
    let path = paths.find(|path| path.matches('(').count() < group)?;

    let message = format!("its `rewrite-target` {target} sends every request below {path} to the backend as /");
    Some(Problem::new(PATH_DROPPED, ingress, &message, KEEP_PATH))
}

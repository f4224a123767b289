//! Generators of service accounts, their tokens, roles and bindings.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use crate::output;
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[
    generator!("serviceaccount|sa", "NAME", "v1/ServiceAccount", [], |_| Ok(json!({}))),
    generator!("role", "NAME", "rbac.authorization.k8s.io/v1/Role", [RULES], role),
    generator!("clusterrole", "NAME", "rbac.authorization.k8s.io/v1/ClusterRole", [RULES, CLUSTER_RULES], role),
    generator!(
        "rolebinding",
        "NAME",
        "rbac.authorization.k8s.io/v1/RoleBinding",
        [ROLE, CLUSTER_ROLE, SUBJECTS],
        binding
    ),
    generator!(
        "clusterrolebinding",
        "NAME",
        "rbac.authorization.k8s.io/v1/ClusterRoleBinding",
        [CLUSTER_ROLE, SUBJECTS],
        binding
    ),
    Command {
        name: "create token",
        usage: "SERVICEACCOUNT",
        about: "Request a token for a service account",
        flags: &[TOKEN, OUTPUT],
        run: token,
    },
];

pub const SUBJECTS: &str = "
    --user=NAME  User; repeatable
    --group=NAME  Group; repeatable
    --serviceaccount=NAMESPACE:NAME  Service account; repeatable";
const ROLE: &str = "--role=NAME  Role to bind";
const CLUSTER_ROLE: &str = "--clusterrole=NAME  ClusterRole to bind";
const RULES: &str = "
    --verb=VERBS  Allowed verbs
    --resource=TYPE[.GROUP][/SUBRESOURCE]  Resources; repeatable
    --resource-name=NAME  Only this object; repeatable";
const CLUSTER_RULES: &str = "
    --non-resource-url=PATH  URL path; repeatable
    --aggregation-rule=KEY=VALUE,...  Combine the ClusterRoles with these labels";
const TOKEN: &str = "
    --duration=DURATION  Requested lifetime
    --audience=NAME  Audience; repeatable
    --bound-object-kind=Pod|Secret|Node  The token ends with an object of this kind
    --bound-object-name=NAME  Name of that object
    --bound-object-uid=UID  UID of that object";
const GROUP: &str = "rbac.authorization.k8s.io";

fn role(cx: &Context) -> Result<Tree> {
    if cx.has("aggregation-rule") {
        cx.exclusive(&["aggregation-rule", "verb", "resource", "resource-name", "non-resource-url"])?;
        let labels = super::pairs(&cx.list("aggregation-rule"))?;
        return Ok(json!({"aggregationRule": {"clusterRoleSelectors": [{"matchLabels": labels}]}}));
    }
    ensure!(cx.has("verb"), "at least one verb must be specified");
    ensure!(cx.has("resource") || cx.has("non-resource-url"), "at least one resource must be specified");
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for entry in cx.list("resource") {
        let (kind, subresource) = entry.split_at(entry.find('/').unwrap_or(entry.len()));
        let (name, group) = match kind.split_once('.').unwrap_or((kind, "")) {
            (name @ ("*" | "users" | "groups" | "userextras" | "signers"), group) => {
                (name.to_owned(), group.to_owned())
            }
            _ => cx.resource(kind).map(|resource| (resource.plural.clone(), resource.group.clone()))?,
        };
        groups.entry(group).or_default().push(name + subresource);
    }
    let (mut role, verbs, names) = (json!({}), cx.list("verb"), cx.all("resource-name"));
    for (group, resources) in groups {
        role.push_at(
            "rules",
            json!({"apiGroups": [group], "resources": resources, "resourceNames": names, "verbs": verbs}),
        );
    }
    if cx.has("non-resource-url") {
        role.push_at("rules", json!({"nonResourceURLs": cx.list("non-resource-url"), "verbs": verbs}));
    }
    Ok(role)
}

fn binding(cx: &Context) -> Result<Tree> {
    ensure!(cx.has("role") != cx.has("clusterrole"), "exactly one of clusterrole or role must be specified");
    let kind = if cx.has("role") { "Role" } else { "ClusterRole" };
    let role = json!({"apiGroup": GROUP, "kind": kind, "name": cx.text(&kind.to_lowercase())});
    Ok(json!({"roleRef": role, "subjects": subjects(cx)?}))
}

pub fn subjects(cx: &Context) -> Result<Vec<Tree>> {
    let mut subjects = Vec::new();
    for kind in ["User", "Group"] {
        subjects.extend(
            cx.all(&kind.to_lowercase()).iter().map(|name| json!({"apiGroup": GROUP, "kind": kind, "name": name})),
        );
    }
    for account in cx.all("serviceaccount") {
        let (namespace, name) = account.split_once(':').context("serviceaccount must be <namespace>:<name>")?;
        subjects.push(json!({"kind": "ServiceAccount", "namespace": namespace, "name": name}));
    }
    Ok(subjects)
}

fn token(cx: &Context) -> Result<()> {
    let printer = Printer::new(cx)?;
    let secs = cx.duration("duration").map(|duration| duration.as_secs()).filter(|secs| *secs > 0);
    let mut spec = json!({"audiences": cx.all("audience"), "expirationSeconds": secs});
    for field in ["kind", "name", "uid"] {
        if let Some(value) = cx.value(&format!("bound-object-{field}")) {
            spec["boundObjectRef"][field] = value.into();
            spec.set("boundObjectRef.apiVersion", "v1");
        }
    }
    let account = Item::reference(&cx.resource("serviceaccounts")?, cx.namespace()?, cx.name()?);
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
    let response = cx
        .send(Request::post(&account.path("token"), &request))
        .map_err(|error| anyhow!("failed to create token: {error:#}"))?;
    if printer.shows_content() {
        return printer.print_ordered(&response, "", response.schema());
    }
    output::write(response.show("status.token") + if std::io::stdout().is_terminal() { "\n" } else { "" });
    Ok(())
}

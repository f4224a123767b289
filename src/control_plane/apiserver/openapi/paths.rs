//! Paths and their operations, from the registry's rows.

use skiff_object::gvk::Gvk;
use skiff_object::tree::{Map, Tree, json};
use skiff_resources::{Resource, ResourceVersion, Subresource};

use super::{Form, definition_name, list_definition_name, path_of};

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
pub const PRODUCES: &[&str] = &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];
const STREAMS: &[&str] = &["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];
const PATCHES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];

type Parameter = (&'static str, &'static str, &'static str);
const WRITE: &[Parameter] = &[
    ("dryRun", "string", "When present, indicates that modifications should not be persisted: `All`."),
    ("fieldManager", "string", "A name associated with the actor that makes the changes."),
    ("fieldValidation", "string", "What to do about unknown or duplicate fields: `Ignore`, `Warn` or `Strict`."),
];
const FORCE: &[Parameter] = &[("force", "boolean", "Take over fields that others own. Only for apply patches.")];
const DELETE: &[Parameter] = &[
    ("dryRun", "string", "When present, indicates that modifications should not be persisted: `All`."),
    ("gracePeriodSeconds", "integer", "Seconds before the object is deleted; zero deletes at once."),
    ("orphanDependents", "boolean", "Deprecated: use propagationPolicy."),
    ("propagationPolicy", "string", "How dependents are garbage collected: `Orphan`, `Background` or `Foreground`."),
];
const LIST: &[Parameter] = &[
    ("allowWatchBookmarks", "boolean", "Ask for watch events of type BOOKMARK."),
    ("continue", "string", "The continue token of the previous page."),
    ("fieldSelector", "string", "Only objects with these fields."),
    ("labelSelector", "string", "Only objects with these labels."),
    ("limit", "integer", "Maximum number of objects per page."),
    ("resourceVersion", "string", "The resource version to read."),
    ("resourceVersionMatch", "string", "How resourceVersion is matched."),
    ("sendInitialEvents", "boolean", "Start a watch with events for the existing objects."),
    ("timeoutSeconds", "integer", "Timeout of the call, in seconds."),
    ("watch", "boolean", "Watch for changes instead of returning the list."),
];

/// One operation, as both versions of OpenAPI describe it.
struct Operation {
    /// `get`, `post`, …
    method: &'static str,
    /// `x-kubernetes-action`.
    action: &'static str,
    id: String,
    parameters: Vec<&'static [Parameter]>,
    /// The definition of the request body.
    takes: Option<String>,
    /// The definition of the response.
    gives: String,
    codes: &'static [(&'static str, &'static str)],
}

const OK: &[(&str, &str)] = &[("200", "OK")];
const CREATED: &[(&str, &str)] = &[("200", "OK"), ("201", "Created"), ("202", "Accepted")];
const UPDATED: &[(&str, &str)] = &[("200", "OK"), ("201", "Created")];
const DELETED: &[(&str, &str)] = &[("200", "OK"), ("202", "Accepted")];

/// Every path of a resource at a version.
pub fn of(resource: &Resource, at: &ResourceVersion, form: Form) -> Map {
    let writer = Writer { resource, at, form };
    let mut paths = Map::new();
    let root = format!("/{}", path_of(&resource.group, &at.name));
    let scope = if resource.is_namespaced() { "/namespaces/{namespace}" } else { "" };
    let collection = format!("{root}{scope}/{}", resource.plural);
    let verbs = resource.verbs.names();
    let kind = resource.gvk(&at.name);
    let (one, many) = (definition_name(resource, at), list_definition_name(resource, at));
    let (status, options, patch) = (format!("{META}.Status"), format!("{META}.DeleteOptions"), format!("{META}.Patch"));
    let scoped = if resource.is_namespaced() { "Namespaced" } else { "" };
    let prefix = writer.prefix();

    // The operations for `verbs` on objects of the definition `one`. Their IDs end with `name`.
    let operations = |verbs: &[&str], one: &str, name: &str| -> Vec<Operation> {
        let all = [
            ("create", "post", "post", "create", vec![WRITE], Some(one), one, CREATED),
            ("get", "get", "get", "read", vec![], None, one, OK),
            ("list", "get", "list", "list", vec![LIST], None, &*many, OK),
            ("patch", "patch", "patch", "patch", vec![WRITE, FORCE], Some(&*patch), one, UPDATED),
            ("update", "put", "put", "replace", vec![WRITE], Some(one), one, UPDATED),
            ("delete", "delete", "delete", "delete", vec![DELETE], Some(&*options), &*status, DELETED),
            (
                "deletecollection",
                "delete",
                "deletecollection",
                "delete",
                vec![DELETE, LIST],
                Some(&*options),
                &*status,
                OK,
            ),
        ];
        all.into_iter()
            .filter(|(verb, ..)| verbs.contains(verb))
            .map(|(verb, method, action, word, parameters, takes, gives, codes)| {
                let extent = if verb == "deletecollection" { "Collection" } else { "" };
                let id = format!("{word}{prefix}{extent}{name}");
                Operation {
                    method,
                    action,
                    id,
                    parameters,
                    takes: takes.map(str::to_owned),
                    gives: gives.to_owned(),
                    codes,
                }
            })
            .collect()
    };

    let name = format!("{scoped}{}", resource.kind);
    for (path, mut served, is_named) in [
        (collection.clone(), vec!["create", "deletecollection", "list"], false),
        (format!("{collection}/{{name}}"), vec!["delete", "get", "patch", "update"], true),
    ] {
        served.retain(|verb| verbs.contains(verb));
        if !served.is_empty() {
            let item = writer.item(&operations(&served, &one, &name), &kind, is_named, resource.is_namespaced());
            paths.insert(path.into(), item);
        }
    }
    if resource.is_namespaced() && verbs.contains(&"list") {
        let everywhere = operations(&["list"], &one, &format!("{}ForAllNamespaces", resource.kind));
        paths.insert(format!("{root}/{}", resource.plural).into(), writer.item(&everywhere, &kind, false, false));
    }
    for subresource in &at.subresources {
        let Some(kind) = kind_of(subresource, resource, at) else { continue };
        let definition = if kind == resource.gvk(&at.name) { one.clone() } else { subresource_definition(&kind) };
        let mut served = vec!["create", "get", "patch", "update"];
        served.retain(|verb| subresource.verbs().contains(verb));
        let operations = operations(&served, &definition, &format!("{name}{}", camel(subresource.name())));
        let path = format!("{collection}/{{name}}/{}", subresource.name());
        paths.insert(path.into(), writer.item(&operations, &kind, true, resource.is_namespaced()));
    }
    paths
}

/// The request and response kind of a subresource, or `None` for streams (logs, exec).
pub fn kind_of(subresource: &Subresource, resource: &Resource, at: &ResourceVersion) -> Option<Gvk> {
    match subresource {
        Subresource::Status => Some(resource.gvk(&at.name)),
        Subresource::Scale(_) => Some(Gvk::fixed("autoscaling", "v1", "Scale")),
        Subresource::Special(special) if special.kind.ends_with("Options") => None,
        Subresource::Special(special) if special.version.is_empty() => {
            let own = resource.gvk(&at.name);
            Some(Gvk { kind: special.kind.into(), ..own })
        }
        Subresource::Special(special) => Some(Gvk::fixed(special.group, special.version, special.kind)),
    }
}

fn subresource_definition(kind: &Gvk) -> String {
    let schema = skiff_object::schema::builtin().kind(&kind.api_version(), &kind.kind);
    let name = schema.map_or("apimachinery.pkg.apis.meta.v1.Status", |schema| &schema.node().name);
    format!("io.k8s.{name}")
}

/// A word or a dotted or dashed name with every part capitalised.
pub fn camel(name: &str) -> String {
    let parts = name.split(['.', '-']).filter(|part| !part.is_empty());
    parts.map(|part| part[..1].to_uppercase() + &part[1..]).collect()
}

struct Writer<'w> {
    resource: &'w Resource,
    at: &'w ResourceVersion,
    form: Form,
}

/// `Core`, `Apps`, `RbacAuthorization`: a group in the names of operations.
pub fn group_in_ids(group: &str) -> String {
    match group {
        "" => "Core".into(),
        group => camel(group.strip_suffix(".k8s.io").unwrap_or(group)),
    }
}

/// `core`, `apps`, `rbacAuthorization`: the tag of a group's operations.
pub fn tag(group: &str) -> String {
    let group = group_in_ids(group);
    group[..1].to_lowercase() + &group[1..]
}

impl Writer<'_> {
    /// `AppsV1`, `CoreV1`, `RbacAuthorizationV1`: what operation ids have after their verb.
    fn prefix(&self) -> String {
        group_in_ids(&self.resource.group) + &camel(&self.at.name)
    }

    fn item(&self, operations: &[Operation], kind: &Gvk, is_named: bool, is_namespaced: bool) -> Tree {
        let mut item: Map =
            operations.iter().map(|operation| (operation.method.to_owned(), self.operation(operation, kind))).collect();
        let mut parameters = Vec::new();
        if is_named {
            let what = format!("name of the {}", self.resource.kind);
            parameters.push(self.parameter("name", "string", &what, "path"));
        }
        if is_namespaced {
            let what = "object name and auth scope, such as for teams and projects";
            parameters.push(self.parameter("namespace", "string", what, "path"));
        }
        parameters.push(self.parameter("pretty", "string", "If 'true', the output is pretty printed.", "query"));
        item.insert("parameters".into(), parameters.into());
        Tree::Object(item)
    }

    fn parameter(&self, name: &str, kind: &str, description: &str, place: &str) -> Tree {
        let mut parameter = json!({"name": name, "in": place, "description": description});
        if place == "path" {
            parameter["required"] = true.into();
        }
        match self.form {
            Form::V2 => {
                parameter["type"] = kind.into();
                parameter["uniqueItems"] = true.into();
            }
            Form::V3 => parameter["schema"] = json!({"type": kind, "uniqueItems": true}),
        }
        parameter
    }

    fn operation(&self, operation: &Operation, kind: &Gvk) -> Tree {
        let query = operation.parameters.iter().flat_map(|list| list.iter());
        let mut parameters: Vec<Tree> =
            query.map(|(name, kind, what)| self.parameter(name, kind, what, "query")).collect();
        let is_list = operation.action == "list";
        let produced: Vec<&str> = PRODUCES.iter().chain(if is_list { STREAMS } else { &[] }).copied().collect();
        let gives = self.form.reference(&operation.gives);
        let response = |(code, words): &(&str, &str)| {
            let described = match self.form {
                Form::V2 => json!({"description": words, "schema": gives}),
                Form::V3 => json!({"description": words, "content": content(&produced, &gives)}),
            };
            ((*code).to_owned(), described)
        };
        let mut responses: Map = operation.codes.iter().map(response).collect();
        responses.insert("401".into(), json!({"description": "Unauthorized"}));
        let mut written = json!({
            "description": format!("{} {}", describe(operation.action), self.resource.kind),
            "operationId": operation.id,
            "tags": [format!("{}_{}", tag(&self.resource.group), self.at.name)],
            "responses": responses,
            "x-kubernetes-action": operation.action,
            "x-kubernetes-group-version-kind": {"group": kind.group, "kind": kind.kind, "version": kind.version},
        });
        let patches = PATCHES.iter().filter(|patch| !self.resource.is_custom || !patch.contains("strategic"));
        let consumed: Vec<&str> = if operation.action == "patch" { patches.copied().collect() } else { vec!["*/*"] };
        if let Some(takes) = &operation.takes {
            let (schema, is_required) = (self.form.reference(takes), !operation.action.starts_with("delete"));
            match self.form {
                Form::V2 => {
                    let mut body = json!({"name": "body", "in": "body", "schema": schema});
                    if is_required {
                        body["required"] = true.into();
                    }
                    parameters.insert(0, body);
                }
                Form::V3 => {
                    written["requestBody"] = json!({"content": content(&consumed, &schema)});
                    if is_required {
                        written["requestBody"]["required"] = true.into();
                    }
                }
            }
        }
        if self.form == Form::V2 {
            written["consumes"] = consumed.into();
            written["produces"] = produced.into();
            written["schemes"] = json!(["https"]);
        }
        if !parameters.is_empty() {
            written["parameters"] = parameters.into();
        }
        written
    }
}

pub fn content(types: &[&str], schema: &Tree) -> Map {
    types.iter().map(|media| ((*media).to_owned(), json!({"schema": schema}))).collect()
}

fn describe(action: &str) -> &'static str {
    match action {
        "get" => "read the specified",
        "list" => "list or watch objects of kind",
        "post" => "create a",
        "put" => "replace the specified",
        "patch" => "partially update the specified",
        "delete" => "delete a",
        _ => "delete collection of",
    }
}

//! Resolves `TYPE NAME`, `TYPE/NAME`, selectors and files to objects, like cli-runtime's resource builder.

use std::ops::Deref;

use super::discovery::Resource;
use super::manifests;
use super::prelude::*;
use skiff_object::selector::LabelQuery;
use skiff_object::tree::from_tree;

pub const SELECTOR: &str = "-l, --selector=QUERY  Label selector, such as app=web,tier!=cache";
pub const FIELD_SELECTOR: &str = "--field-selector=QUERY  Field selector, such as status.phase=Running";
pub const ALL: &str = "--all  Select all objects of the type";
pub const ALL_NAMESPACES: &str = "-A, --all-namespaces  Use all namespaces";
pub const LOCAL: &str = "--local  Change the objects of --filename without contacting the server";
pub const CHUNK_SIZE: &str = "--chunk-size=N  Objects per list request; 0 disables paging [default: 500]";
pub const SUBRESOURCE: &str = "--subresource=NAME  Use a subresource, such as status or scale";
pub const ONE_FILE: &str = "-f, --filename=FILE  File with the object, instead of its name";
pub const USAGE: &str = "TYPE NAME... | TYPE/NAME...";

/// An object with its resource. A reference has only type, namespace and name; without a name it means the collection.
#[derive(Clone)]
pub struct Item {
    pub resource: Resource,
    pub object: Tree,
    /// The file that it came from, if any.
    pub source: String,
}

impl Deref for Item {
    type Target = Tree;

    fn deref(&self) -> &Tree {
        &self.object
    }
}

impl Item {
    pub fn reference(resource: &Resource, namespace: &str, name: &str) -> Self {
        let mut object =
            json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"name": name}});
        if resource.is_namespaced {
            object.set("metadata.namespace", namespace);
        }
        Self { resource: resource.clone(), object, source: String::new() }
    }

    /// Finds the resource of an object and sets its namespace.
    pub fn of(cx: &Context, mut object: Tree, source: &str) -> Result<Self> {
        let resource = cx.discovery()?.of_kind(object.text("apiVersion"), object.kind()).map_err(|error| {
            let subject = format!("name: {:?} namespace: {:?} from {source:?}", object.name(), object.namespace());
            anyhow!("resource mapping not found for {subject}: {error}\nensure CRDs are installed first")
        })?;
        let (own, default) = (object.namespace(), cx.namespace()?);
        if !resource.is_namespaced {
            object.unset("metadata.namespace");
        } else if own.is_empty() {
            object.set("metadata.namespace", default);
        } else if cx.has("namespace") && own != default {
            bail!(
                "the namespace from the provided object {own:?} does not match the namespace {default:?}. \
                 You must pass '--namespace={own}' to perform this operation."
            );
        }
        Ok(Self { resource, object, source: source.into() })
    }

    pub fn with(&self, object: Tree) -> Self {
        Self { resource: self.resource.clone(), object, source: self.source.clone() }
    }

    /// The URL path of the object, or of a subresource.
    pub fn path(&self, subresource: &str) -> String {
        format!("{}/{subresource}", self.resource.path(self.namespace(), self.name())).trim_end_matches('/').into()
    }

    pub(crate) fn collection(&self) -> String {
        self.resource.path(self.namespace(), "")
    }

    /// The object on the server.
    pub(crate) fn fetch(&self, cx: &Context) -> Result<Self> {
        check_name(self.name())?;
        Ok(self.with(cx.send(Request::get(&self.path(cx.text("subresource"))))?))
    }

    pub(crate) fn fetch_if_exists(&self, cx: &Context) -> Result<Option<Self>> {
        match self.fetch(cx) {
            Err(error) if status_code(&error) == 404 => Ok(None),
            other => other.map(Some),
        }
    }

    /// A request for the collection, with the command's selectors.
    pub(crate) fn list_request(&self, cx: &Context) -> Request {
        Request::get(&self.collection())
            .query("labelSelector", cx.text("selector"))
            .query("fieldSelector", cx.text("field-selector"))
    }
}

/// The objects of `-f` or `-k` that match `--selector`. Those of unknown kinds are reported and skipped.
pub fn from_files(cx: &Context) -> Result<Vec<Item>> {
    let mut items = Vec::new();
    for (object, source) in manifests::load(cx)? {
        if !matches(cx.text("selector"), object.field("metadata.labels"))? {
            continue;
        }
        if cx.on("local") {
            items.push(Item { resource: Resource::default(), object, source });
        } else {
            // An unreachable server is one error, not one for each object.
            cx.discovery()?;
            items.extend(cx.report(Item::of(cx, object, &source)));
        }
    }
    Ok(items)
}

pub fn matches(selector: &str, labels: &Tree) -> Result<bool> {
    let query = LabelQuery::parse(selector).map_err(|status| anyhow!("{}", status.message))?;
    Ok(query.matches(&from_tree(labels).unwrap_or_default()))
}

/// What the arguments refer to. A type alone needs a selector or `--all`, unless `may_list` is set.
pub fn references(cx: &Context, words: &[String], may_list: bool) -> Result<Vec<Item>> {
    cx.exclusive(&["all", "selector"])?;
    if manifests::are_given(cx) {
        ensure!(
            words.is_empty(),
            "when paths, URLs, or stdin is provided as input, you may not specify resource arguments as well"
        );
        cx.exclusive(&["filename", "kustomize", "field-selector"])?;
        let mut items = from_files(cx)?;
        items.retain(|item| cx.report(check_name(item.name())).is_some());
        return Ok(items);
    }
    ensure!(!cx.on("local"), "you must specify resources by --filename when --local is set");
    let (types, names) =
        words.split_first().context("you must provide one or more resources by argument or filename")?;
    let has_selector = cx.has("selector") || cx.has("field-selector") || cx.on("all");
    let namespace = cx.list_namespace()?;
    let named = |resource: &Resource, name: &str| {
        check_name(name)?;
        ensure!(!has_selector, "name cannot be provided when a selector is specified");
        ensure!(
            !resource.is_namespaced || !namespace.is_empty(),
            "a resource cannot be retrieved by name across all namespaces"
        );
        Ok(Item::reference(resource, namespace, name))
    };
    let mut items = Vec::new();
    if words.iter().any(|word| word.contains('/')) {
        for word in words {
            let (kind, name) = word
                .split_once('/')
                .context("arguments in resource/name form cannot be mixed with a separate resource type")?;
            items.push(named(&cx.resource(kind)?, name)?);
        }
        return Ok(items);
    }
    for kind in types.split(',').filter(|kind| !kind.is_empty()) {
        for resource in cx.discovery()?.expand(kind)? {
            if names.is_empty() {
                ensure!(!cx.has("subresource"), "subresource cannot be used when bulk resources are specified");
                ensure!(may_list || has_selector, "resource(s) were provided, but no name was specified");
                items.push(Item::reference(&resource, namespace, ""));
            }
            for name in names {
                items.push(named(&resource, name)?);
            }
        }
    }
    Ok(items)
}

/// The selected objects as the server has them. Those that cannot be read are reported and skipped.
pub fn objects(cx: &Context, words: &[String]) -> Result<Vec<Item>> {
    Ok(resolve(cx, &references(cx, words, false)?))
}

pub fn resolve(cx: &Context, references: &[Item]) -> Vec<Item> {
    let read = |reference: &Item| -> Result<Vec<Item>> {
        Ok(if cx.on("local") {
            vec![reference.clone()]
        } else if reference.name().is_empty() {
            list(cx, reference.list_request(cx))?.into_iter().map(|object| reference.with(object)).collect()
        } else if cx.on("ignore-not-found") {
            reference.fetch_if_exists(cx)?.into_iter().collect()
        } else {
            vec![reference.fetch(cx)?]
        })
    };
    references.iter().filter_map(|reference| cx.report(read(reference))).flatten().collect()
}

/// The selected objects, for a command that works on one resource, whose name can be left out.
pub fn of_type(cx: &Context, plural: &str) -> Result<Vec<Item>> {
    let mut words = cx.words.clone();
    if !manifests::are_given(cx) && !words.iter().any(|word| word.contains('/')) {
        words.insert(0, plural.into());
    }
    let items = objects(cx, &words)?;
    ensure!(items.iter().all(|item| item.resource.plural == plural), "this command works only on {plural}");
    Ok(items)
}

/// Reads `NAME` or `TYPE/NAME`.
pub fn one(cx: &Context, default_type: &str, word: &str) -> Result<Item> {
    let (kind, name) = word.split_once('/').unwrap_or((default_type, word));
    Item::reference(&cx.resource(kind)?, cx.namespace()?, name).fetch(cx)
}

/// The only object of `-f`, or else that of the argument `POD` or `TYPE/NAME`.
pub fn pod_or_file(cx: &Context, action: &str) -> Result<Item> {
    if !cx.has("filename") {
        return one(cx, "pods", cx.name()?);
    }
    match references(cx, &cx.words, false)?.as_slice() {
        [] => bail!("no object to {action}"),
        [item] => item.fetch(cx),
        _ => bail!("cannot {action} multiple objects at a time"),
    }
}

/// Lists a resource by label and field selector.
pub fn search(cx: &Context, resource: &str, namespace: &str, labels: &str, fields: &str) -> Result<Vec<Tree>> {
    list(
        cx,
        Request::get(&cx.resource(resource)?.path(namespace, ""))
            .query("labelSelector", labels)
            .query("fieldSelector", fields),
    )
}

/// The objects of a resource that `owner` selects and owns.
pub fn owned(cx: &Context, resource: &str, owner: &Tree) -> Result<Vec<Tree>> {
    let mut found = search(cx, resource, owner.namespace(), &owner.selector("spec.selector"), "")?;
    found.retain(|object| !object.find("metadata.ownerReferences", "uid", owner.text("metadata.uid")).is_null());
    Ok(found)
}

pub fn list(cx: &Context, request: Request) -> Result<Vec<Tree>> {
    Ok(list_items(&mut pages(cx, request)?))
}

/// Reads all pages of a list or table, and joins them.
pub fn pages(cx: &Context, request: Request) -> Result<Tree> {
    let request = if cx.int("chunk-size") == Some(0) {
        request
    } else {
        request.query("limit", or(cx.text("chunk-size"), "500"))
    };
    let mut all = cx.send(request.clone())?;
    let field = if all.kind() == "Table" { "rows" } else { "items" };
    let mut token = all.show("metadata.continue");
    while !token.is_empty() {
        let mut page = cx.send(request.clone().query("continue", &token))?;
        token = page.show("metadata.continue");
        page.items_mut(field).iter_mut().for_each(|item| all.push_at(field, item.take()));
    }
    Ok(all)
}

/// Takes the items of a list and gives each its type.
pub fn list_items(list: &mut Tree) -> Vec<Tree> {
    let Tree::Array(mut items) = list["items"].take() else { return Vec::new() };
    for item in &mut items {
        item.set_default("apiVersion", list.text("apiVersion"));
        item.set_default("kind", list.kind().strip_suffix("List").unwrap_or_default());
    }
    items
}

/// Splits arguments into resources and changes: `KEY=VALUE` or `KEY-`.
pub fn split_changes(words: &[String]) -> (&[String], &[String]) {
    words.split_at(words.iter().position(|word| word.contains('=') || word.ends_with('-')).unwrap_or(words.len()))
}

/// Rejects names that would address something else, such as the whole collection.
fn check_name(name: &str) -> Result<()> {
    ensure!(!name.is_empty(), "resource name may not be empty");
    ensure!(!matches!(name, "." | "..") && !name.contains(['/', '%']), "invalid resource name {name:?}");
    Ok(())
}

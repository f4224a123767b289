//! Admission policies: CEL validations and mutations, applied through bindings.

mod authorizer;
mod mutating;
pub mod types;
mod validating;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::admission::Attributes;
use crate::admission::webhook::review;
use skiff_object::cel::{Program, Value};
use skiff_object::tree::{Tree, TreePath, json};

pub(crate) use authorizer::RequestAuthorizer;

/// Variables available to policy expressions and match conditions.
pub(crate) const NAMES: &[&str] =
    &["object", "oldObject", "request", "params", "namespaceObject", "authorizer", "variables"];

/// A cache of compiled expressions by source, because policies are read on every write.
#[derive(Default)]
pub struct ProgramCache(Mutex<BTreeMap<String, Arc<Result<Program, String>>>>);

/// Cache capacity. Evicted expressions are compiled again.
const PROGRAMS_MAX: usize = 4_096;

impl ProgramCache {
    pub fn get(&self, source: &str) -> Arc<Result<Program, String>> {
        let mut programs = self.0.lock();
        if let Some(program) = programs.get(source) {
            return program.clone();
        }
        if programs.len() >= PROGRAMS_MAX {
            programs.clear();
        }
        let program = Arc::new(Program::compile(source, NAMES));
        programs.insert(source.to_owned(), program.clone());
        program
    }
}

/// The CEL variables of a request, except `params` and `variables`.
pub fn vars(on: &Attributes<'_>, object: Option<&Tree>, old: Option<&Tree>) -> BTreeMap<String, Value> {
    let of = |tree: Option<&Tree>| tree.map_or(Value::Null, Value::from);
    let is_namespace = on.is("namespaces");
    let namespace = on.get("namespaces", "", on.namespace).filter(|_| !is_namespace && !on.namespace.is_empty());
    let namespace = namespace.map_or(Value::Null, |namespace| Value::from(&namespace.tree()));
    BTreeMap::from([
        ("object".to_owned(), of(object)),
        ("oldObject".to_owned(), of(old)),
        ("request".to_owned(), Value::from(&request(on, object))),
        ("namespaceObject".to_owned(), namespace),
        ("authorizer".to_owned(), Value::Authorizer(Default::default())),
    ])
}

fn request(on: &Attributes<'_>, object: Option<&Tree>) -> Tree {
    let kind = on.kind();
    let kind = json!({"group": kind.group, "version": kind.version, "kind": kind.kind});
    let resource = json!({"group": on.resource.group, "version": on.version, "resource": on.resource.plural});
    let namespace = on.namespace_of(object);
    json!({
        "kind": kind, "resource": resource, "subResource": on.subresource,
        "requestKind": kind, "requestResource": resource, "requestSubResource": on.subresource,
        "name": on.name_of(object), "namespace": namespace, "operation": on.operation.as_str(),
        "userInfo": review::user(on), "dryRun": on.dry_run, "options": review::options(on),
    })
}

/// The trimmed text at `path`.
fn trimmed<'t>(tree: &'t Tree, path: &str) -> &'t str {
    tree.text(path).trim()
}

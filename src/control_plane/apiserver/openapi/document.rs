//! OpenAPI documents, encoded while they are sent.
//!
//! With hundreds of CRDs the v2 document has tens of megabytes, and ten times as much as a tree. Only the paths or the
//! definitions of one resource exist at a time.

use std::iter::once;
use std::sync::Arc;

use skiff_object::tree::{Tree, json};
use skiff_resources::{Group, Resource, Served};

use super::definitions::Definitions;
use super::endpoints::{self, Endpoint};
use super::{Descriptions, Form, describe, group_versions, is_custom, path_of, paths, proto};

const VERSION: &str = skiff_base::version::KUBERNETES;

/// The key and value of a path or a definition.
pub type Entry = (String, Tree);

pub struct Document {
    /// Each with the index of a version.
    resources: Vec<(Arc<Resource>, usize)>,
    endpoints: Vec<Endpoint>,
    definitions: Definitions,
}

impl Document {
    /// `/openapi/v2`: everything in one document.
    pub fn v2(served: &Arc<Served>, texts: Arc<Descriptions>) -> Self {
        Self {
            resources: group_versions(served).flat_map(|(group, version)| resources_of(group, version)).collect(),
            endpoints: endpoints::all(served),
            definitions: Definitions::new(Form::V2, served.clone(), texts),
        }
    }

    /// A document of `/openapi/v3/`, such as `api/v1`, `apis/apps/v1` or `version`; `None` if there is none.
    pub fn v3(served: &Arc<Served>, texts: Arc<Descriptions>, name: &str) -> Option<Self> {
        let found = group_versions(served).find(|(group, version)| path_of(&group.name, version) == name);
        let (resources, endpoints) = match found {
            Some((group, version)) if is_custom(group, version) => (resources_of(group, version), Vec::new()),
            Some((group, version)) => (resources_of(group, version), vec![endpoints::of_version(&group.name, version)]),
            None => (Vec::new(), vec![endpoints::own(served).into_iter().find(|endpoint| endpoint.document == name)?]),
        };
        Some(Self { resources, endpoints, definitions: Definitions::new(Form::V3, served.clone(), texts) })
    }

    pub fn json(self) -> impl Iterator<Item = Vec<u8>> + Send + Unpin {
        let (info, schemes) = (self.info(), security_schemes());
        let (head, middle, tail) = match self.definitions.form {
            Form::V2 => (
                format!(r#"{{"swagger":"2.0","info":{info},"paths":{{"#),
                r#"},"definitions":{"#,
                format!(r#"}},"securityDefinitions":{schemes},"security":[{{"BearerToken":[]}}]}}"#),
            ),
            Form::V3 => (
                format!(r#"{{"openapi":"3.0.0","info":{info},"paths":{{"#),
                r#"},"components":{"schemas":{"#,
                format!(r#"}},"securitySchemes":{schemes}}}}}"#),
            ),
        };
        let member = |(index, (name, value)): (usize, Entry)| {
            let [name, value] = [name.into(), value].map(|tree| serde_json::to_vec(&tree).expect("a tree is JSON"));
            [if index == 0 { &b""[..] } else { b"," }, &name, b":", &value].concat()
        };
        let (paths, definitions) = self.entries();
        once(head.into())
            .chain(paths.enumerate().map(member))
            .chain(once(middle.into()))
            .chain(definitions.enumerate().map(member))
            .chain(once(tail.into()))
    }

    /// For v2 only.
    pub fn protobuf(self) -> impl Iterator<Item = Vec<u8>> + Send + Unpin {
        let head = proto::head(&self.info(), &security_schemes());
        let (paths, definitions) = self.entries();
        once(head).chain(paths.map(proto::path)).chain(definitions.map(proto::definition))
    }

    fn info(&self) -> Tree {
        match self.endpoints.is_empty() {
            true => json!({"title": "Kubernetes CRD Swagger", "version": "v0.1.0"}),
            false => json!({"title": "Kubernetes", "version": VERSION}),
        }
    }

    /// The paths and the definitions.
    fn entries(self) -> (impl Iterator<Item = Entry>, impl Iterator<Item = Entry>) {
        let Self { resources, endpoints, mut definitions } = self;
        let form = definitions.form;
        let fixed: Vec<Entry> = endpoints.iter().map(|endpoint| endpoint.path(&mut definitions)).collect();
        let paths = resources
            .clone()
            .into_iter()
            .flat_map(move |(resource, at)| paths::of(&resource, &resource.versions[at], form));
        let paths = fixed.into_iter().chain(paths.map(|(path, item)| (path.as_str().to_owned(), item)));
        let of_endpoints = definitions.take().into_iter();
        let of_resources = resources.into_iter().flat_map(move |(resource, at)| {
            describe(&mut definitions, &resource, &resource.versions[at]);
            definitions.take()
        });
        (paths, of_endpoints.chain(of_resources))
    }
}

fn resources_of(group: &Group, version: &str) -> Vec<(Arc<Resource>, usize)> {
    let index = |resource: &Resource| resource.versions.iter().position(|at| at.name == version);
    group.resources().filter_map(|resource| Some((resource.clone(), index(resource)?))).collect()
}

fn security_schemes() -> Tree {
    json!({"BearerToken": {
        "description": "Bearer Token authentication", "in": "header", "name": "authorization", "type": "apiKey",
    }})
}

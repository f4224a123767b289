//! OpenAPI operations for non-resource paths: discovery and the server's own endpoints.
//!
//! In v3 each has its own document, except a group version's resource list, which is in that group version's document.

use skiff_object::tree::{Tree, json};
use skiff_resources::{Group, Served};

use super::definitions::Definitions;
use super::paths::{self, PRODUCES, content};
use super::{Form, group_versions};

const META: &str = "apimachinery.pkg.apis.meta.v1";
const JSON: &[&str] = &["application/json"];

/// A GET endpoint.
pub struct Endpoint {
    /// The name of its document, which is the path without slashes at its ends.
    pub document: String,
    id: String,
    description: &'static str,
    tag: String,
    /// The definition of the response. `None` means text.
    gives: Option<String>,
    produces: &'static [&'static str],
}

/// The endpoints with their own document. Custom groups have none, as upstream.
pub fn own(served: &Served) -> Vec<Endpoint> {
    let fixed = |document: &str, id: &str, description, tag: &str, gives: Option<&str>, produces| Endpoint {
        document: document.into(),
        id: id.into(),
        description,
        tag: tag.into(),
        gives: gives.map(str::to_owned),
        produces,
    };
    let meta = |kind: &str| format!("{META}.{kind}");
    let versions = "get available API versions";
    let mut all = vec![
        fixed(
            ".well-known/openid-configuration",
            "getServiceAccountIssuerOpenIDConfiguration",
            "get service account issuer OpenID configuration, also known as the 'OIDC discovery doc'",
            "WellKnown",
            None,
            JSON,
        ),
        fixed("api", "getCoreAPIVersions", versions, "core", Some(&meta("APIVersions")), PRODUCES),
        fixed("apis", "getAPIVersions", versions, "apis", Some(&meta("APIGroupList")), PRODUCES),
        fixed(
            "openid/v1/jwks",
            "getServiceAccountIssuerOpenIDKeyset",
            "get service account issuer OpenID JSON Web Key Set (contains public token verification keys)",
            "openid",
            None,
            &["application/jwk-set+json"],
        ),
        fixed(
            "version",
            "getCodeVersion",
            "get the version information for this server",
            "version",
            Some("apimachinery.pkg.version.Info"),
            JSON,
        ),
    ];
    let is_built_in = |group: &&Group| !group.name.is_empty() && group.resources().any(|resource| !resource.is_custom);
    all.extend(served.groups().filter(is_built_in).map(|group| Endpoint {
        document: format!("apis/{}", group.name),
        id: format!("get{}APIGroup", paths::group_in_ids(&group.name)),
        description: "get information of a group",
        tag: paths::tag(&group.name),
        gives: Some(meta("APIGroup")),
        produces: PRODUCES,
    }));
    all
}

/// The resource list of a group version.
pub fn of_version(group: &str, version: &str) -> Endpoint {
    Endpoint {
        document: super::path_of(group, version),
        id: format!("get{}{}APIResources", paths::group_in_ids(group), paths::camel(version)),
        description: "get available resources",
        tag: format!("{}_{version}", paths::tag(group)),
        gives: Some(format!("{META}.APIResourceList")),
        produces: PRODUCES,
    }
}

/// Every endpoint, for the one document of version 2.
pub fn all(served: &Served) -> Vec<Endpoint> {
    let of_versions = group_versions(served).filter(|(group, version)| !super::is_custom(group, version));
    own(served).into_iter().chain(of_versions.map(|(group, version)| of_version(&group.name, version))).collect()
}

impl Endpoint {
    /// The path with its operation; adds the definitions that it names.
    pub fn path(&self, needed: &mut Definitions) -> (String, Tree) {
        let schema = match &self.gives {
            Some(name) => {
                needed.add(name);
                needed.form.reference(&format!("io.k8s.{name}"))
            }
            None => json!({"type": "string"}),
        };
        let mut get = json!({"description": self.description, "operationId": self.id, "tags": [self.tag]});
        let answer = match needed.form {
            Form::V2 => {
                get["produces"] = self.produces.into();
                get["schemes"] = json!(["https"]);
                json!({"description": "OK", "schema": schema})
            }
            Form::V3 => json!({"description": "OK", "content": content(self.produces, &schema)}),
        };
        get["responses"] = json!({"200": answer, "401": {"description": "Unauthorized"}});
        (format!("/{}/", self.document), json!({ "get": get }))
    }
}

//! Attribute-based access control (ABAC), from a file with one policy per line.
//!
//! Any matching policy allows the request; ABAC never denies. The file is read once, as upstream does.

use super::{AccessTarget, AuthorizationAttributes};
use skiff_object::User;
use skiff_object::policy_rule::Rule;
use skiff_object::tree::{Tree, TreePath};

const AUTHENTICATED: &str = "system:authenticated";
const VERSIONED: &str = "abac.authorization.kubernetes.io/v1beta1";
/// The verbs that read-only policies allow.
const READS: &[&str] = &["get", "list", "watch"];

#[derive(Debug, Default)]
pub struct Abac(Vec<Policy>);

#[derive(Debug)]
struct Policy {
    user: String,
    group: String,
    namespace: String,
    resource: String,
    api_group: String,
    path: String,
    reads_only: bool,
}

impl Abac {
    /// Parses the file's text. `path` is for error messages.
    pub fn parse(text: &str, path: &str) -> Result<Self, String> {
        let mut policies = Vec::new();
        for (at, line) in text.lines().flat_map(|line| line.split('\r')).enumerate() {
            if line.trim().is_empty() || line.trim().starts_with('#') {
                continue;
            }
            let wrong = |why: String| format!("error reading policy file {path}, line {}: {line}: {why}", at + 1);
            let tree: Tree = serde_json::from_str(line).map_err(|error| wrong(error.to_string()))?;
            policies.push(Policy::read(&tree).map_err(wrong)?);
        }
        Ok(Self(policies))
    }

    pub fn allows(&self, ask: &AuthorizationAttributes<'_>) -> bool {
        self.0.iter().any(|policy| policy.allows(ask))
    }

    /// The user's permissions in a namespace, as rules.
    pub(crate) fn rules_of(&self, user: &User, namespace: &str) -> Vec<Rule> {
        let fits = |policy: &&Policy| policy.is_about(user) && is(&policy.namespace, namespace);
        self.0.iter().filter(fits).flat_map(Policy::rules).collect()
    }
}

impl Policy {
    /// Parses a versioned policy, or a legacy unversioned one, in which omitted fields can act as wildcards.
    fn read(tree: &Tree) -> Result<Self, String> {
        let (version, kind) = (tree.text("apiVersion"), tree.text("kind"));
        let is_old = version.is_empty() || kind.is_empty();
        if !is_old && (version, kind) != (VERSIONED, "Policy") {
            return Err(format!("unrecognized object: {version}, Kind={kind}"));
        }
        let spec = if is_old { Some(tree) } else { tree.get("spec") }.unwrap_or(&Tree::Null);
        let of = |field: &str| match spec.get(field).filter(|value| !value.is_null()) {
            None => Ok(String::new()),
            Some(value) => value.as_str().map(str::to_owned).ok_or_else(|| format!("{field} is not a string")),
        };
        // Taken as absent, it would allow writes. Releases started with a quoted "false", which asks for that.
        if spec.has("readonly") && spec.flag("readonly").is_none() && spec.text("readonly") != "false" {
            return Err("readonly is not a boolean".into());
        }
        let mut policy = Self {
            user: of("user")?,
            group: of("group")?,
            namespace: of("namespace")?,
            resource: of("resource")?,
            api_group: of("apiGroup")?,
            path: of("nonResourcePath")?,
            reads_only: spec.flag("readonly") == Some(true),
        };
        if is_old {
            policy.path = if policy.namespace.is_empty() && policy.resource.is_empty() { "*" } else { "" }.into();
            policy.api_group = "*".into();
            for open in [&mut policy.namespace, &mut policy.resource] {
                if open.is_empty() {
                    *open = "*".into();
                }
            }
        }
        let names_nobody = is_old && policy.user.is_empty() && policy.group.is_empty();
        if names_nobody || policy.user == "*" || policy.group == "*" {
            policy.group = AUTHENTICATED.into();
            policy.user.clear();
        }
        Ok(policy)
    }

    fn allows(&self, ask: &AuthorizationAttributes<'_>) -> bool {
        if !self.is_about(ask.user) || (self.reads_only && !READS.contains(&ask.verb)) {
            return false;
        }
        match ask.what {
            AccessTarget::Resource(at) => {
                is(&self.namespace, at.namespace) && is(&self.resource, at.resource) && is(&self.api_group, at.group)
            }
            AccessTarget::Path(path) => match self.path.strip_suffix('*') {
                Some(beginning) => path.starts_with(beginning.trim_end_matches('*')),
                None => self.path == path,
            },
        }
    }

    fn rules(&self) -> Vec<Rule> {
        let verbs: &[&str] = if self.reads_only { READS } else { &["*"] };
        let verbs: Vec<String> = verbs.iter().map(|verb| (*verb).to_owned()).collect();
        let mut rules = Vec::new();
        if !self.resource.is_empty() {
            let (api_groups, resources) = (vec![self.api_group.clone()], vec![self.resource.clone()]);
            rules.push(Rule { verbs: verbs.clone(), api_groups, resources, ..Rule::default() });
        }
        if !self.path.is_empty() {
            rules.push(Rule { verbs, non_resource_urls: vec![self.path.clone()], ..Rule::default() });
        }
        rules
    }

    /// Whether the user matches the policy's user and group, where these are set.
    fn is_about(&self, user: &User) -> bool {
        !(self.user.is_empty() && self.group.is_empty())
            && (self.user.is_empty() || self.user == user.name)
            && (self.group.is_empty() || user.in_group(&self.group))
    }
}

fn is(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authz::ResourceRef;

    const FILE: &str = r#"# who may what
{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"user": "ann", "namespace": "a", "resource": "pods", "readonly": true}}
{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"group": "ops", "namespace": "*", "resource": "*", "apiGroup": "apps"}}
{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"user": "*", "nonResourcePath": "/healthz*", "readonly": true}}

{"user": "old"}"#;

    fn allows(user: &User, verb: &str, group: &str, resource: &str, namespace: &str) -> bool {
        let at = ResourceRef { group, resource, namespace, ..ResourceRef::default() };
        Abac::parse(FILE, "f").unwrap().allows(&AuthorizationAttributes::resource(user, verb, at))
    }

    #[test]
    fn a_comment_ends_at_a_carriage_return() {
        assert_eq!(Abac::parse("# people\r{\"user\": \"ann\"}\r", "file").unwrap().0.len(), 1);
    }

    #[test]
    fn a_policy_allows_only_matching_requests() {
        let (ann, bob) = (User::named("ann", &[]), User::named("bob", &["ops"]));
        assert!(allows(&ann, "list", "", "pods", "a"));
        assert!(!allows(&ann, "create", "", "pods", "a"), "the policy is read-only");
        assert!(!allows(&ann, "list", "", "pods", "b") && !allows(&ann, "list", "apps", "pods", "a"));
        assert!(allows(&bob, "delete", "apps", "deployments", "b") && !allows(&bob, "get", "", "pods", "a"));
    }

    #[test]
    fn path_wildcards_and_unversioned_policies_match() {
        let policies = Abac::parse(FILE, "f").unwrap();
        let known = User::named("bob", &[AUTHENTICATED]);
        assert!(policies.allows(&AuthorizationAttributes::path(&known, "get", "/healthz/ping")));
        assert!(!policies.allows(&AuthorizationAttributes::path(&known, "post", "/healthz")));
        assert!(
            !policies.allows(&AuthorizationAttributes::path(&User::named("bob", &[]), "get", "/healthz")),
            "the user is not authenticated"
        );
        let old = User::named("old", &[]);
        assert!(
            policies.allows(&AuthorizationAttributes::path(&old, "post", "/any"))
                && allows(&old, "delete", "x", "y", "z")
        );
    }

    #[test]
    fn parse_errors_include_the_line_number() {
        let message = Abac::parse("# fine\n{\"user\": 3}", "/p").unwrap_err();
        assert!(message.starts_with("error reading policy file /p, line 2: {\"user\": 3}: "), "{message}");
        assert!(Abac::parse(r#"{"apiVersion": "x/v1", "kind": "Policy"}"#, "/p").is_err());
    }

    #[test]
    fn a_quoted_readonly_is_an_error_unless_it_is_false() {
        assert!(Abac::parse(r#"{"user": "ann", "readonly": "false"}"#, "/p").is_ok());
        assert!(Abac::parse(r#"{"user": "ann", "readonly": "true"}"#, "/p").unwrap_err().ends_with("not a boolean"));
    }
}

//! `apiserver.config.k8s.io` AuthenticationConfiguration: trusted issuers and their claim mappings.

use std::cell::Cell;
use std::collections::BTreeSet;

use jsonwebtoken::Algorithm as Common;

pub(crate) use super::keys::Algorithm;
use super::mapping::{Check, Expression, Mapping, Source};
use crate::strict::Shape::{self, Flag, Guard, List, Map, Text};
use crate::strict::{self, Document};
use skiff_object::FieldErrors;
use skiff_object::cel::{Program, Scope, Type};
use skiff_object::names::is_dns1123_subdomain;
use skiff_object::tree::{Tree, TreePath};
use skiff_security::tls;

const ISSUERS_MAX: usize = 64;

const FILE: Shape = Map(&[("apiVersion", Text), ("kind", Text), ("jwt", List(&JWT)), ("anonymous", Guard(&ANONYMOUS))]);
const ANONYMOUS: Shape = Map(&[("enabled", Flag), ("conditions", Guard(&List(&Map(&[("path", Text)]))))]);
const JWT: Shape = Map(&[
    ("issuer", ISSUER),
    ("claimValidationRules", Guard(&List(&CLAIM_RULE))),
    ("claimMappings", MAPPINGS),
    ("userValidationRules", Guard(&List(&USER_RULE))),
]);
const ISSUER: Shape = Map(&[
    ("url", Text),
    ("discoveryURL", Text),
    ("certificateAuthority", Guard(&Text)),
    ("audiences", List(&Text)),
    ("audienceMatchPolicy", Text),
    ("egressSelectorType", Text),
]);
const CLAIM_RULE: Shape =
    Map(&[("claim", Guard(&Text)), ("requiredValue", Text), ("expression", Guard(&Text)), ("message", Text)]);
const USER_RULE: Shape = Map(&[("expression", Guard(&Text)), ("message", Text)]);
const MAPPINGS: Shape = Map(&[
    ("username", PREFIXED),
    ("groups", PREFIXED),
    ("uid", Map(&[("claim", Text), ("expression", Text)])),
    ("extra", List(&Map(&[("key", Text), ("valueExpression", Text)]))),
]);
const PREFIXED: Shape = Map(&[("claim", Text), ("prefix", Text), ("expression", Text)]);

/// The accepted signature algorithms. All are asymmetric, so a public key cannot be used to sign.
pub const ALGORITHMS: &[(&str, Algorithm)] = &[
    ("ES256", Algorithm::Common(Common::ES256)),
    ("ES384", Algorithm::Common(Common::ES384)),
    ("ES512", Algorithm::Es512),
    ("PS256", Algorithm::Common(Common::PS256)),
    ("PS384", Algorithm::Common(Common::PS384)),
    ("PS512", Algorithm::Common(Common::PS512)),
    ("RS256", Algorithm::Common(Common::RS256)),
    ("RS384", Algorithm::Common(Common::RS384)),
    ("RS512", Algorithm::Common(Common::RS512)),
];

#[derive(Debug, Default)]
pub struct Config {
    pub issuers: Vec<IssuerConfig>,
    pub anonymous: Anonymous,
    /// What upstream would refuse in the file.
    pub warnings: Vec<String>,
}

/// Anonymous authentication settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anonymous {
    pub enabled: bool,
    /// If not empty, only these paths allow anonymous requests.
    pub paths: Vec<String>,
}

impl Default for Anonymous {
    fn default() -> Self {
        Self { enabled: true, paths: Vec::new() }
    }
}

impl Anonymous {
    pub fn allows(&self, path: &str) -> bool {
        self.enabled && (self.paths.is_empty() || self.paths.iter().any(|own| own == path))
    }

    /// Whether `other` allows every path that this one allows.
    pub fn is_within(&self, other: &Self) -> bool {
        match (self.enabled, self.paths.is_empty()) {
            (false, _) => true,
            (true, true) => other.enabled && other.paths.is_empty(),
            (true, false) => self.paths.iter().all(|path| other.allows(path)),
        }
    }
}

/// A token issuer and its claim mappings.
#[derive(Debug)]
pub struct IssuerConfig {
    pub url: String,
    pub discovery_url: Option<String>,
    /// The CA bundle in PEM. `None` means the system roots.
    pub authorities: Option<String>,
    pub audiences: Vec<String>,
    pub algorithms: Vec<Algorithm>,
    pub mapping: Mapping,
}

impl Config {
    /// Parses a configuration file. It may not use `own_issuers`, the service account issuers. The error lists all
    /// problems.
    pub fn parse(text: &str, own_issuers: &[String]) -> Result<Self, String> {
        let (tree, mut warnings) = strict::open(text, "AuthenticationConfiguration", &FILE)?;
        let mut errors = FieldErrors::default();
        let entries = tree.items("jwt");
        if entries.len() > ISSUERS_MAX {
            errors.too_many("jwt", entries.len(), ISSUERS_MAX);
            return Err(errors.message());
        }
        let (mut urls, mut discoveries) = (BTreeSet::new(), BTreeSet::new());
        let mut issuers = Vec::new();
        for (at, entry) in entries.iter().enumerate() {
            let path = format!("jwt[{at}]");
            issuers.push(issuer(entry, &path, own_issuers, &mut errors, &mut warnings));
            let url = entry.text("issuer.url");
            if !urls.insert(url) {
                errors.duplicate(format!("{path}.issuer.url"), url);
            }
            let discovery = entry.text("issuer.discoveryURL");
            if !discovery.is_empty() && !discoveries.insert(discovery) {
                errors.duplicate(format!("{path}.issuer.discoveryURL"), discovery);
            }
        }
        let anonymous = anonymous(&tree, &mut errors);
        if !errors.is_empty() {
            return Err(errors.message());
        }
        Ok(Self { issuers: issuers.into_iter().flatten().collect(), anonymous, warnings })
    }

    /// Whether the file configures anonymous authentication.
    pub fn says_anonymous(text: &str) -> bool {
        Document::decode(text, &FILE).is_ok_and(|document| document.tree.has("anonymous"))
    }
}

fn anonymous(tree: &Tree, errors: &mut FieldErrors) -> Anonymous {
    let Some(section) = tree.at("anonymous") else { return Anonymous::default() };
    let conditions = section.items("conditions");
    let enabled = section.flag("enabled").unwrap_or(false);
    if !enabled && !conditions.is_empty() {
        let why = "enabled should be set to true when conditions are defined";
        errors.invalid("anonymous.conditions", Tree::from(conditions.to_vec()), why);
    }
    Anonymous { enabled, paths: conditions.iter().map(|one| one.text("path").to_owned()).collect() }
}

fn issuer(
    entry: &Tree,
    path: &str,
    own_issuers: &[String],
    errors: &mut FieldErrors,
    warnings: &mut Vec<String>,
) -> Option<IssuerConfig> {
    let empty = Tree::Null;
    let section = entry.get("issuer").unwrap_or(&empty);
    let at = format!("{path}.issuer");
    let before = errors.count();
    let url = section.text("url");
    match url {
        "" => errors.required(format!("{at}.url"), ""),
        url => check_url(url, &format!("{at}.url"), own_issuers, errors),
    }
    let discovery = section.text("discoveryURL");
    if !discovery.is_empty() {
        let at = format!("{at}.discoveryURL");
        if discovery.trim_end_matches('/') == url.trim_end_matches('/') {
            errors.invalid(at.as_str(), discovery, "discoveryURL must be different from URL");
        }
        check_url(discovery, &at, &[], errors);
    }
    let audiences = audiences(section, &at, errors);
    let authorities = section.text("certificateAuthority");
    if !authorities.is_empty() && tls::client_config(authorities, None).is_err() {
        errors.invalid(
            format!("{at}.certificateAuthority"),
            "<omitted>",
            "data does not contain any valid RSA or ECDSA certificates",
        );
    }
    if !section.text("egressSelectorType").is_empty() {
        warnings.push(format!("ignoring {at}.egressSelectorType: skiff has no egress selector"));
    }
    let mapping = mapping(entry, path, errors, warnings);
    warnings.extend(untyped_checks(&mapping.claim_checks, "claims", path));
    warnings.extend(untyped_checks(&mapping.user_checks, "user", path));
    (errors.count() == before).then(|| IssuerConfig {
        url: url.to_owned(),
        discovery_url: (!discovery.is_empty()).then(|| discovery.to_owned()),
        authorities: (!authorities.is_empty()).then(|| authorities.to_owned()),
        audiences,
        algorithms: ALGORITHMS.iter().map(|(_, algorithm)| *algorithm).collect(),
        mapping,
    })
}

/// Validates an issuer URL.
pub fn check_url(url: &str, at: &str, disallowed: &[String], errors: &mut FieldErrors) {
    if disallowed.iter().any(|one| one == url) {
        errors.invalid(at, url, format!("URL must not overlap with disallowed issuers: [{}]", disallowed.join(" ")));
    }
    let without_fragment = url.split('#').next().unwrap_or_default();
    let uri = match without_fragment.parse::<http::Uri>() {
        Ok(uri) => uri,
        Err(error) => return errors.invalid(at, url, error),
    };
    if uri.scheme_str() != Some("https") {
        errors.invalid(at, url, "URL scheme must be https");
    }
    if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        errors.invalid(at, url, "URL must not contain a username or password");
    }
    if uri.query().is_some_and(|query| !query.is_empty()) {
        errors.invalid(at, url, "URL must not contain a query");
    }
    if url.split_once('#').is_some_and(|(_, fragment)| !fragment.is_empty()) {
        errors.invalid(at, url, "URL must not contain a fragment");
    }
}

fn audiences(section: &Tree, at: &str, errors: &mut FieldErrors) -> Vec<String> {
    let list: Vec<String> = section.items("audiences").iter().filter_map(Tree::as_str).map(str::to_owned).collect();
    if list.is_empty() {
        errors.required(format!("{at}.audiences"), format!("at least one {at}.audiences is required"));
    }
    let mut seen = BTreeSet::new();
    for (n, audience) in list.iter().enumerate() {
        let at = format!("{at}.audiences[{n}]");
        if audience.is_empty() {
            errors.required(at.as_str(), "");
        }
        if !seen.insert(audience) {
            errors.duplicate(at.as_str(), audience.as_str());
        }
    }
    let policy = section.text("audienceMatchPolicy");
    let at = format!("{at}.audienceMatchPolicy");
    if list.len() > 1 && policy != "MatchAny" {
        errors.invalid(at.as_str(), policy, "audienceMatchPolicy must be MatchAny for multiple audiences");
    }
    if list.len() == 1 && !matches!(policy, "" | "MatchAny") {
        errors.invalid(at.as_str(), policy, "audienceMatchPolicy must be empty or MatchAny for single audience");
    }
    list
}

fn mapping(entry: &Tree, path: &str, errors: &mut FieldErrors, warnings: &mut Vec<String>) -> Mapping {
    let mut mapping = Mapping::default();
    let mut verified = false;
    let mut seen = BTreeSet::new();
    for (n, rule) in entry.items("claimValidationRules").iter().enumerate() {
        let at = format!("{path}.claimValidationRules[{n}]");
        let (claim, expression) = (rule.text("claim"), rule.text("expression"));
        match (claim, expression) {
            ("", "") => errors.required(at, "claim or expression is required"),
            (claim, "") => {
                if !rule.text("message").is_empty() {
                    let why = "may not be specified when claim is set";
                    errors.invalid(format!("{at}.message"), rule.text("message"), why);
                }
                if !seen.insert(("claim", claim)) {
                    errors.duplicate(format!("{at}.claim"), claim);
                }
                mapping.required.push((claim.to_owned(), rule.text("requiredValue").to_owned()));
            }
            ("", expression) => {
                if !rule.text("requiredValue").is_empty() {
                    let why = "may not be specified when expression is set";
                    errors.invalid(format!("{at}.requiredValue"), rule.text("requiredValue"), why);
                }
                if !seen.insert(("expression", expression)) {
                    errors.duplicate(format!("{at}.expression"), expression);
                } else if let Some(compiled) = compile(expression, "claims", &format!("{at}.expression"), errors) {
                    verified |= selects(&compiled, "email_verified");
                    mapping.claim_checks.push(Check { expression: compiled, message: rule.text("message").into() });
                }
            }
            (claim, _) => errors.invalid(at, claim, "claim and expression can't both be set"),
        }
    }
    let empty = Tree::Null;
    let section = entry.get("claimMappings").unwrap_or(&empty);
    let at = format!("{path}.claimMappings");
    let at_user = format!("{at}.username");
    mapping.username = prefixed(section.get("username"), &at_user, true, errors);
    mapping.groups = prefixed(section.get("groups"), &format!("{at}.groups"), false, errors);
    mapping.uid = uid(section.get("uid"), &format!("{at}.uid"), errors);
    let mut keys = BTreeSet::new();
    for (n, extra) in section.items("extra").iter().enumerate() {
        let at = format!("{at}.extra[{n}]");
        let (key, expression) = (extra.text("key"), extra.text("valueExpression"));
        check_key(key, &format!("{at}.key"), errors);
        if !key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte)) {
            warnings.push(format!("{at}.key: {key:?} has characters that the path of a URL cannot have"));
        }
        if !keys.insert(key) {
            errors.duplicate(format!("{at}.key"), key);
        } else if expression.is_empty() {
            errors.required(format!("{at}.valueExpression"), "");
        } else if let Some(compiled) = compile(expression, "claims", &format!("{at}.valueExpression"), errors) {
            verified |= selects(&compiled, "email_verified");
            mapping.extra.push((key.to_owned(), compiled));
        }
    }
    if let Some(Source::Expression(expression)) = &mapping.username {
        verified |= selects(expression, "email_verified");
        if selects(expression, "email") && !verified {
            let why = "claims.email_verified must be used in claimMappings.username.expression or claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression";
            errors.invalid(format!("{at_user}.expression"), expression.text.as_str(), why);
        }
    }
    let mut seen = BTreeSet::new();
    for (n, rule) in entry.items("userValidationRules").iter().enumerate() {
        let at = format!("{path}.userValidationRules[{n}]");
        let (expression, at) = (rule.text("expression"), format!("{at}.expression"));
        if expression.is_empty() {
            errors.required(at, "expression is required");
        } else if !seen.insert(expression) {
            errors.duplicate(at, expression);
        } else if let Some(compiled) = compile(expression, "user", &at, errors) {
            mapping.user_checks.push(Check { expression: compiled, message: rule.text("message").into() });
        }
    }
    mapping
}

fn prefixed(section: Option<&Tree>, at: &str, is_required: bool, errors: &mut FieldErrors) -> Option<Source> {
    let empty = Tree::Null;
    let section = section.unwrap_or(&empty);
    let prefix = section.get("prefix").and_then(Tree::as_str);
    match (section.text("claim"), section.text("expression")) {
        ("", "") if is_required => errors.required(at, "claim or expression is required"),
        ("", "") => (),
        ("", expression) => {
            if let Some(prefix) = prefix {
                errors.invalid(format!("{at}.prefix"), prefix, "may not be specified when expression is set");
            }
            return compile(expression, "claims", &format!("{at}.expression"), errors).map(Source::Expression);
        }
        (claim, "") => match prefix {
            Some(prefix) => return Some(Source::Claim { claim: claim.into(), prefix: prefix.into() }),
            None => errors.required(
                format!("{at}.prefix"),
                "prefix is required when claim is set. It can be set to an empty string to disable prefixing",
            ),
        },
        _ => errors.invalid(at, "", "claim and expression can't both be set"),
    }
    None
}

fn uid(section: Option<&Tree>, at: &str, errors: &mut FieldErrors) -> Option<Source> {
    let section = section?;
    match (section.text("claim"), section.text("expression")) {
        ("", "") => None,
        ("", expression) => compile(expression, "claims", &format!("{at}.expression"), errors).map(Source::Expression),
        (claim, "") => Some(Source::Claim { claim: claim.into(), prefix: String::new() }),
        _ => {
            errors.invalid(at, "", "claim and expression can't both be set");
            None
        }
    }
}

fn check_key(key: &str, at: &str, errors: &mut FieldErrors) {
    let domain = match key.split_once('/') {
        Some((domain, path)) if is_dns1123_subdomain(domain).is_empty() && !path.is_empty() => domain,
        _ if key.is_empty() => return errors.required(at, ""),
        _ => return errors.invalid(at, key, "must be a domain-prefixed path (such as \"acme.io/foo\")"),
    };
    if key.chars().any(char::is_uppercase) {
        errors.invalid(at, key, "must be lowercase");
    }
    if ["kubernetes.io", "k8s.io"].iter().any(|own| domain == *own || domain.ends_with(&format!(".{own}"))) {
        errors.invalid(at, key, "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use");
    }
}

fn compile(text: &str, name: &str, at: &str, errors: &mut FieldErrors) -> Option<Expression> {
    const USER_FIELDS: &[&str] = &["username", "uid", "groups", "extra"];
    let is_known = |steps: &[&str]| name != "user" || steps.first().is_none_or(|field| USER_FIELDS.contains(field));
    let compiled = Program::compile(text, &[name]).and_then(|program| {
        program.check_fields(text, name, &is_known)?;
        Ok(program)
    });
    match compiled {
        Ok(program) => Some(Expression { text: text.to_owned(), program }),
        Err(why) => {
            errors.invalid(at, text, format!("compilation failed: {why}"));
            None
        }
    }
}

/// Warnings about the rules whose result need not be a boolean. Any other result rejects the token.
fn untyped_checks(checks: &[Check], name: &str, at: &str) -> Vec<String> {
    let scope = Scope { names: vec![(name.to_owned(), Type::Dyn)] };
    let is_boolean = |text: &&String| {
        Program::compile_typed(text, &scope).is_ok_and(|(_, of)| of.is_unknown() || matches!(of, Type::Bool))
    };
    let untyped = checks.iter().map(|check| &check.expression.text).filter(|text| !is_boolean(text));
    untyped.map(|text| format!("{at}: the rule {text:?} rejects every token for which it is no boolean")).collect()
}

/// Whether an expression reads a claim.
fn selects(expression: &Expression, claim: &str) -> bool {
    let found = Cell::new(false);
    let look = |steps: &[&str]| {
        found.set(found.get() || steps.first() == Some(&claim));
        true
    };
    let _ = expression.program.check_fields(&expression.text, "claims", &look);
    found.get()
}

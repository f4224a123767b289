//! Decodes request bodies into defaulted trees in the storage version, with upstream's error messages.

use bytes::Bytes;

use super::Api;
use super::resolved_request::ResolvedRequest;
use crate::{audit, encode};
use skiff_object::codec::json::to_json;
use skiff_object::codec::protobuf::Envelope;
use skiff_object::codec::yaml;
use skiff_object::gvk::internal_package;
use skiff_object::schema::{DecodeError, Decoded, Schema, builtin, decode, decode_untyped, fill};
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::{Body, Encoding, Gvk, Status};

/// What happens to unknown and duplicate fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    Ignore,
    Warn,
    Strict,
}

impl Strictness {
    pub fn of(resolved: &ResolvedRequest) -> Self {
        match resolved.call.options.field_validation.as_str() {
            "Ignore" => Self::Ignore,
            "Strict" => Self::Strict,
            _ => Self::Warn,
        }
    }
}

impl Api {
    /// The object in the call's body: in the storage version, with defaults.
    ///
    /// A custom resource's stays in the version of the request until it is stored.
    pub(crate) fn decode(&self, resolved: &mut ResolvedRequest) -> Result<Tree, Status> {
        let rules = resolved.resource.rules.clone();
        if let Some(custom) = rules.custom() {
            return self.decode_custom(resolved, custom);
        }
        let schema = resolved.version().schema.clone();
        let schema = schema.of(builtin()).ok_or_else(|| Status::internal("the resource has no schema"))?;
        let mut tree = self.decode_kind(resolved, resolved.gvk(), schema)?;
        resolved.default(&mut tree);
        let tree = encode::in_storage(tree, &resolved.resource);
        if audit::current().is_some() {
            audit::request(&encode::in_version(&tree, &resolved.resource, &resolved.version().name));
        }
        Ok(tree)
    }

    /// The object in the body of a subresource that has a kind of its own.
    pub(crate) fn decode_as(
        &self,
        resolved: &mut ResolvedRequest,
        api_version: &str,
        kind: &str,
    ) -> Result<Tree, Status> {
        let schema = builtin().kind(api_version, kind);
        let schema = schema.ok_or_else(|| Status::internal(format!("{kind} has no schema")))?;
        self.decode_kind(resolved, Gvk::of(api_version, kind), schema).inspect(audit::request)
    }

    /// Reads the body as `expected`, and gives it static defaults.
    fn decode_kind(&self, resolved: &mut ResolvedRequest, expected: Gvk, schema: Schema<'_>) -> Result<Tree, Status> {
        let mut tree = match std::mem::take(&mut resolved.call.body) {
            Body::Bytes(Encoding::Protobuf, bytes) => {
                let envelope =
                    Envelope::open(&bytes).map_err(|error| unrecognized(&expected, &error.to_string(), &bytes))?;
                let gvk = stated(&expected, envelope.api_version, envelope.kind);
                self.check_kind(resolved, &expected, &gvk)?;
                envelope.decode(schema).map_err(|error| cannot_be_handled(&expected, &gvk, &error.to_string()))?
            }
            Body::Patch(..) => return Err(Status::bad_request("expected an object, got a patch")),
            body => {
                let text = Text::of(body).map_err(|(why, raw)| unrecognized(&expected, &why, &raw))?;
                let decoded = match decode(&text.json, schema) {
                    Ok(decoded) if is_kind(&decoded.tree, &expected) => decoded,
                    decoded => {
                        // A wrong kind is reported before other decoding errors.
                        let gvk = stated_kind(&expected, &text)?;
                        self.check_kind(resolved, &expected, &gvk)?;
                        decoded.map_err(|error| cannot_be_handled(&expected, &gvk, &error.to_string()))?
                    }
                };
                accept(resolved, &expected, text.with_repeated(decoded))?
            }
        };
        fill(&mut tree, schema);
        tree.set("kind", expected.kind.as_ref());
        tree.set("apiVersion", expected.api_version());
        Ok(tree)
    }

    /// Checks that a body is of the kind that the path names.
    fn check_kind(&self, resolved: &ResolvedRequest, expected: &Gvk, gvk: &Gvk) -> Result<(), Status> {
        // Older clients still evict with this version, which has the same fields.
        let is_beta_eviction = expected.kind == "Eviction" && *gvk == Gvk::fixed("policy", "v1beta1", "Eviction");
        if gvk == expected || is_beta_eviction {
            return Ok(());
        }
        if gvk.kind == expected.kind && gvk.group == expected.group && resolved.resource.version(&gvk.version).is_some()
        {
            return Err(Status::bad_request(format!(
                "the API version in the data ({}) does not match the expected API version ({})",
                gvk.api_version(),
                expected.api_version()
            )));
        }
        let why = if self.is_registered(gvk) {
            format!(
                "converting ({}.{}) to ({}.{}): unknown conversion",
                gvk.version,
                gvk.kind,
                internal_package(&expected.group),
                expected.kind
            )
        } else {
            format!(
                "no kind {:?} is registered for version {:?} in scheme \"k8s.io/kubernetes/pkg/api/legacyscheme/scheme.go:30\"",
                gvk.kind,
                gvk.api_version()
            )
        };
        Err(cannot_be_handled(expected, gvk, &why))
    }

    /// Whether upstream's scheme has the kind, including lists and subresource-only kinds.
    fn is_registered(&self, gvk: &Gvk) -> bool {
        let item = gvk.kind.strip_suffix("List").map(|kind| Gvk::of(&gvk.api_version(), kind));
        self.registry.find_kind(gvk).is_some()
            || builtin().kind(&gvk.api_version(), &gvk.kind).is_some()
            || item.is_some_and(|item| {
                self.registry.find_kind(&item).is_some() || item.kind.is_empty() && item.api_version() == "v1"
            })
    }

    /// Decodes `metav1.DeleteOptions` in any group version.
    pub(super) fn decode_delete_options(&self, encoding: Encoding, bytes: &Bytes) -> Result<Tree, Status> {
        let schema = builtin().named("apimachinery.pkg.apis.meta.v1.DeleteOptions");
        let schema = schema.ok_or_else(|| Status::internal("DeleteOptions has no schema"))?;
        let bad = |error: DecodeError| Status::bad_request(error.to_string());
        let check = |kind: &str, api_version: &str| match kind {
            "" | "DeleteOptions" => Ok(()),
            _ => Err(Status::bad_request(format!(
                "no kind {kind:?} is registered for version {api_version:?} in scheme \"k8s.io/apimachinery/pkg/apis/meta/internalversion/scheme/register.go:40\""
            ))),
        };
        if encoding == Encoding::Protobuf {
            let envelope = Envelope::open(bytes).map_err(bad)?;
            check(envelope.kind, envelope.api_version)?;
            return envelope.decode(schema).map_err(bad);
        }
        let json = Text::of(Body::Bytes(encoding, bytes.clone())).map_err(|(why, _)| Status::bad_request(why))?.json;
        let meta = type_meta(&json)
            .map_err(|why| Status::bad_request(format!("couldn't get version/kind; json parse error: {why}")))?;
        check(&meta.kind, &meta.api_version)?;
        decode(&json, schema).map(|decoded| decoded.tree).map_err(bad)
    }
}

/// Whether `apiVersion` and `kind` match `expected`, where they are set.
fn is_kind(tree: &Tree, expected: &Gvk) -> bool {
    let says = |field: &str, wanted: &str| matches!(tree.text(field), stated if stated.is_empty() || stated == wanted);
    tree.is_object() && says("kind", &expected.kind) && says("apiVersion", &expected.api_version())
}

/// Handles unknown and duplicate fields according to `fieldValidation`.
pub(crate) fn accept(resolved: &mut ResolvedRequest, expected: &Gvk, decoded: Decoded) -> Result<Tree, Status> {
    if !decoded.strict_errors.is_empty() {
        match Strictness::of(resolved) {
            Strictness::Ignore => (),
            Strictness::Warn => resolved
                .warnings
                .extend(decoded.strict_errors.iter().flat_map(|error_message| warnings_of(error_message))),
            Strictness::Strict => {
                let error_message = format!("strict decoding error: {}", decoded.strict_errors.join(", "));
                return Err(cannot_be_handled(expected, expected, &error_message));
            }
        }
    }
    Ok(if decoded.tree.is_object() { decoded.tree } else { json!({}) })
}

/// Converts an error to warnings, one per line of a YAML error.
pub(crate) fn warnings_of(message: &str) -> Vec<String> {
    const YAML: &str = "yaml: unmarshal errors:\n";
    let lines = message.strip_prefix("error converting YAML to JSON: ").unwrap_or(message).strip_prefix(YAML);
    match lines {
        Some(lines) => lines.lines().map(|line| line.trim().to_owned()).collect(),
        None => vec![message.to_owned()],
    }
}

/// A body as JSON.
struct Text {
    json: Bytes,
    /// The original body.
    raw: Bytes,
    /// The strict decoding error for duplicate YAML keys. The last value wins.
    repeated: Option<String>,
}

impl Text {
    /// Fails with the YAML error and the body.
    fn of(body: Body) -> Result<Self, (String, Bytes)> {
        let raw = match body {
            Body::Bytes(Encoding::Yaml, raw) => raw,
            Body::Bytes(_, json) => return Ok(Self { raw: json.clone(), json, repeated: None }),
            Body::Tree(tree) => {
                let json = Bytes::from(to_json(&tree, None));
                return Ok(Self { raw: json.clone(), json, repeated: None });
            }
            Body::None | Body::Patch(..) => return Ok(Self { json: Bytes::new(), raw: Bytes::new(), repeated: None }),
        };
        let failed = |error: DecodeError| {
            let why = error.to_string();
            (why.strip_prefix("error converting YAML to JSON: ").unwrap_or(&why).to_owned(), raw.clone())
        };
        let mut json = Bytes::from(yaml::to_json(&raw).map_err(failed)?);
        let repeated = yaml::repeated_keys(&raw);
        if !repeated.is_empty() {
            json = to_json(&decode_untyped(&json).map_err(failed)?.tree, None).into();
        }
        if json == "null" {
            json = Bytes::from_static(b"{}");
        }
        let repeated = (!repeated.is_empty()).then(|| format!("yaml: unmarshal errors:\n  {}", repeated.join("\n  ")));
        Ok(Self { json, raw, repeated })
    }

    fn with_repeated(self, mut decoded: Decoded) -> Decoded {
        decoded.strict_errors.splice(0..0, self.repeated);
        decoded
    }
}

#[derive(serde::Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct TypeMeta {
    pub api_version: String,
    pub kind: String,
}

/// Reads `apiVersion` and `kind`. The error is the syntax error in Go's wording.
pub(crate) fn type_meta(bytes: &[u8]) -> Result<TypeMeta, String> {
    if bytes.is_empty() {
        return Err("unexpected end of JSON input".into());
    }
    // serde accepts an array for a struct; Go does not.
    let is_list = bytes.trim_ascii_start().starts_with(b"[");
    match serde_json::from_slice::<TypeMeta>(bytes) {
        Ok(meta) if !is_list => Ok(meta),
        // It may be invalid JSON: the strict reader produces Go's message.
        _ => match decode_untyped(bytes) {
            Err(error) => Err(error.to_string()),
            Ok(decoded) if !decoded.tree.is_object() && !decoded.tree.is_null() => Err(format!(
                "json: cannot unmarshal {} into Go value of type struct {{ APIVersion string \"json:\\\"apiVersion,omitempty\\\"\"; Kind string \"json:\\\"kind,omitempty\\\"\" }}",
                word(&decoded.tree)
            )),
            Ok(decoded) => {
                for field in ["apiVersion", "kind"] {
                    match decoded.tree.get(field) {
                        None | Some(Tree::Null | Tree::String(_)) => (),
                        Some(other) => {
                            let word = word(other);
                            return Err(format!(
                                "json: cannot unmarshal {word} into Go struct field .{field} of type string"
                            ));
                        }
                    }
                }
                Ok(TypeMeta {
                    api_version: decoded.tree.text("apiVersion").into(),
                    kind: decoded.tree.text("kind").into(),
                })
            }
        },
    }
}

/// The value's type name in Go's messages.
fn word(value: &Tree) -> &'static str {
    match value {
        Tree::Array(_) => "array",
        Tree::String(_) => "string",
        Tree::Number(_) => "number",
        Tree::Bool(_) => "bool",
        Tree::Null | Tree::Object(_) => "object",
    }
}

/// A body's JSON text.
pub(crate) fn json_of(body: Body) -> Result<Bytes, Status> {
    match body {
        Body::Bytes(Encoding::Yaml, bytes) => {
            let json = yaml::to_json(&bytes).map_err(|error| Status::bad_request(error.to_string()))?;
            Ok(if json == b"null" { Bytes::from_static(b"{}") } else { json.into() })
        }
        Body::Bytes(_, bytes) => Ok(bytes),
        Body::Tree(tree) => Ok(to_json(&tree, None).into()),
        Body::None | Body::Patch(..) => Ok(Bytes::new()),
    }
}

/// The kind that a body declares.
fn stated_kind(expected: &Gvk, text: &Text) -> Result<Gvk, Status> {
    let failed = |why: String| unrecognized(expected, &why, &text.raw);
    let TypeMeta { api_version, kind } =
        type_meta(&text.json).map_err(|why| failed(format!("couldn't get version/kind; json parse error: {why}")))?;
    if api_version.matches('/').count() > 1 {
        return Err(failed(format!("unexpected GroupVersion string: {api_version}")));
    }
    Ok(stated(expected, &api_version, &kind))
}

/// Fills in a missing `apiVersion` or `kind` from `expected`.
fn stated(expected: &Gvk, api_version: &str, kind: &str) -> Gvk {
    let kind = if kind.is_empty() { &expected.kind } else { kind };
    if api_version.is_empty() { Gvk::of(&expected.api_version(), kind) } else { Gvk::of(api_version, kind) }
}

/// The error for a body whose kind cannot be determined.
fn unrecognized(expected: &Gvk, why: &str, raw: &[u8]) -> Status {
    let (kind, shown) = (&expected.kind, summary(raw));
    Status::bad_request(format!("the object provided is unrecognized (must be of type {kind}): {why} ({shown})"))
}

/// A prefix of an undecodable body, in upstream's format.
fn summary(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 30;
    let more = if bytes.len() > BYTES_MAX { " ..." } else { "" };
    let start = &bytes[..bytes.len().min(BYTES_MAX)];
    match start.first() {
        None => "<empty>".into(),
        Some(b'{') => format!("{}{more}", String::from_utf8_lossy(start)),
        Some(_) => skiff_base::hex::hex(start) + more,
    }
}

pub(crate) fn cannot_be_handled(expected: &Gvk, gvk: &Gvk, why: &str) -> Status {
    Status::bad_request(format!(
        "{} in version {:?} cannot be handled as a {}: {why}",
        gvk.kind, gvk.version, expected.kind
    ))
}

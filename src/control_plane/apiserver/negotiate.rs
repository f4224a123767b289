//! Content negotiation: `Accept` and `Content-Type`.
//!
//! Upstream checks both twice. Its router requires one of the route's declared media types, and the handler then takes
//! the first clause, by weight, that it can serve. Custom resources have no routes.

use std::borrow::Cow;

use skiff_object::gvk::internal_package;
use skiff_object::status::Details;
use skiff_object::{Encoding, PatchKind, Reason, Status, Verb};
use skiff_resources::{Resource, Verbs};

use super::media_type::{self, Clause};
use super::request::RequestLine;

/// The format of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    pub encoding: Encoding,
    pub shape: Shape,
    /// The version of `meta.k8s.io` that shapes are written in.
    pub meta: &'static str,
    pub pretty: bool,
}

/// The representation that the client requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    #[default]
    Whole,
    /// A `metav1.Table`.
    Table,
    /// The metadata of one object.
    PartialObject,
    /// The metadata of the objects in a list.
    PartialList,
}

impl Format {
    pub const JSON: Self = Self { encoding: Encoding::Json, shape: Shape::Whole, meta: "v1", pretty: false };

    pub fn content_type(self) -> &'static str {
        content_type(self.encoding)
    }
}

pub(crate) fn content_type(encoding: Encoding) -> &'static str {
    match encoding {
        Encoding::Json => "application/json",
        Encoding::Yaml => "application/yaml",
        Encoding::Protobuf => "application/vnd.kubernetes.protobuf",
    }
}

/// Whether the client asked for indented output.
pub(crate) fn is_pretty(line: &RequestLine, user_agent: &str) -> bool {
    match line.param("pretty") {
        Some(value) if !value.is_empty() => matches!(value, "1" | "t" | "T" | "true" | "TRUE" | "True"),
        // Indent for terminals and browsers.
        _ => ["curl", "Wget", "Mozilla/5.0"].iter().any(|agent| user_agent.starts_with(agent)),
    }
}

/// The supported encodings, in order of preference for wildcards.
const ENCODINGS: [(&str, Encoding); 3] =
    [("json", Encoding::Json), ("yaml", Encoding::Yaml), ("vnd.kubernetes.protobuf", Encoding::Protobuf)];
const READABLE: [&str; 3] = ["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];
const STREAMED: [&str; 2] = ["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

/// The format for errors: one that the client accepts, or else JSON.
pub(crate) fn accept_for_errors(header: &str, pretty: bool) -> Format {
    first_of(header, pretty, |format| format.shape == Shape::Whole).unwrap_or(Format { pretty: true, ..Format::JSON })
}

/// The format of a document that has no other shape. An empty header means JSON.
pub fn accept(header: &str, pretty: bool) -> Result<Format, Status> {
    check_route(header, &READABLE)?;
    first_of(header, pretty, |format| format.shape == Shape::Whole).ok_or_else(|| not_acceptable(&READABLE))
}

/// The response format for a resource or subresource.
pub(crate) fn accept_for(
    resource: &Resource,
    subresource: &str,
    verb: Verb,
    header: &str,
    pretty: bool,
) -> Result<Format, Status> {
    if !resource.is_custom {
        let streamed = if matches!(verb, Verb::List | Verb::Watch) { &STREAMED[..] } else { &[] };
        check_route(header, &[&READABLE[..], streamed].concat())?;
    }
    let has_table = resource.verbs != Verbs::CreateOnly && matches!(subresource, "" | "scale" | "status");
    let has = |format: Format| match (format.shape, format.encoding) {
        (Shape::Whole, Encoding::Protobuf) => !resource.is_custom,
        (Shape::Table, encoding) => has_table && encoding != Encoding::Protobuf,
        _ => true,
    };
    let format = first_of(header, pretty, has).ok_or_else(|| not_acceptable(&READABLE))?;
    // There is no framing for a stream of YAML documents.
    if verb == Verb::Watch && format.encoding == Encoding::Yaml { Err(not_acceptable(&STREAMED)) } else { Ok(format) }
}

/// Checks that a header names a media type of `available`, as upstream's router does: without looking at parameters.
fn check_route(header: &str, available: &[&str]) -> Result<(), Status> {
    let named = |clause: &str| {
        let media = clause.split(';').next().unwrap_or_default().trim_matches(' ');
        media == "*/*" || available.contains(&media)
    };
    if header.is_empty() || header.split(',').any(named) {
        return Ok(());
    }
    let message = format!("406: Not Acceptable\n\nAvailable representations: {}", available.join(", "));
    Err(Status::new(Reason::NotAcceptable, message).with_details(Details::default()))
}

/// The format of the first clause that can be served.
fn first_of(header: &str, pretty: bool, has: impl Fn(Format) -> bool) -> Option<Format> {
    if header.is_empty() {
        return Some(Format { pretty, ..Format::JSON });
    }
    let clauses = media_type::clauses(header);
    let formats = clauses.iter().flat_map(|clause| {
        let encodings = ENCODINGS.iter().filter(|(name, _)| clause.matches("application", name));
        encodings.filter_map(|(_, encoding)| format_of(clause, *encoding, pretty))
    });
    formats.into_iter().find(|format| has(*format))
}

fn format_of(clause: &Clause<'_>, encoding: Encoding, pretty: bool) -> Option<Format> {
    let is_stream = matches!(clause.param("stream"), "" | "watch");
    if !is_stream || encoding == Encoding::Yaml && clause.has_param("stream") {
        return None;
    }
    let meta = if clause.param("v") == "v1beta1" { "v1beta1" } else { "v1" };
    let shape =
        if ["as", "g", "v"].iter().any(|name| clause.has_param(name)) { shape_of(clause)? } else { Shape::Whole };
    Some(Format { encoding, shape, meta, pretty: pretty || clause.param("pretty") == "1" })
}

fn shape_of(clause: &Clause<'_>) -> Option<Shape> {
    if clause.param("g") != "meta.k8s.io" || !matches!(clause.param("v"), "v1" | "v1beta1") {
        return None;
    }
    match clause.param("as") {
        "Table" => Some(Shape::Table),
        "PartialObjectMetadata" => Some(Shape::PartialObject),
        "PartialObjectMetadataList" => Some(Shape::PartialList),
        _ => None,
    }
}

fn not_acceptable(accepted: &[&str]) -> Status {
    let message = format!("only the following media types are accepted: {}", accepted.join(", "));
    Status::new(Reason::NotAcceptable, message)
}

/// The error for requesting list metadata of a single object, or vice versa.
pub(crate) fn no_such_shape(resource: &Resource, shape: Shape) -> Status {
    let is_list = shape == Shape::PartialObject;
    let (asked, found, suffix) =
        if is_list { ("PartialObjectMetadata", "a", "List") } else { ("PartialObjectMetadataList", "not a", "") };
    let kind: Cow<'_, str> = match resource.is_custom {
        true => "unstructured.Unstructured".into(),
        false => format!("{}.{}", internal_package(resource.stored_as.group()), resource.kind).into(),
    };
    let message = format!("you requested {asked}, but the requested object is {found} list (*{kind}{suffix})");
    Status::new(Reason::NotAcceptable, message)
}

/// The encoding of a body. An absent or empty type means JSON.
pub(crate) fn body_encoding(content_type: &str) -> Result<Encoding, Status> {
    if content_type.is_empty() {
        return Ok(Encoding::Json);
    }
    let media = media_type::content_type(content_type).unwrap_or_default();
    let known = ENCODINGS.iter().find(|(name, _)| media.strip_prefix("application/") == Some(name));
    known.map(|(_, encoding)| *encoding).ok_or_else(|| unsupported(&READABLE))
}

const PATCHES: &[(&str, PatchKind)] = &[
    ("application/json-patch+json", PatchKind::Json),
    ("application/merge-patch+json", PatchKind::Merge),
    ("application/strategic-merge-patch+json", PatchKind::Strategic),
    ("application/apply-patch+yaml", PatchKind::Apply),
];

/// The kind of a patch. Custom resources take no strategic merge patches.
pub(crate) fn patch_kind(content_type: &str, custom: bool) -> Result<PatchKind, Status> {
    let taken = || PATCHES.iter().filter(|(_, kind)| !custom || *kind != PatchKind::Strategic);
    let media = |text: &str| text.split(';').next().unwrap_or_default().to_owned();
    let is_routed = |part: &str| taken().any(|(name, _)| *name == media(part).trim_matches(' '));
    if !custom && !content_type.split(',').any(is_routed) {
        return Err(
            Status::new(Reason::UnsupportedMediaType, "415: Unsupported Media Type").with_details(Details::default())
        );
    }
    let known = taken().find(|(name, _)| *name == media(content_type)).map(|(_, kind)| *kind);
    known.ok_or_else(|| unsupported(&taken().map(|(name, _)| *name).collect::<Vec<_>>()))
}

fn unsupported(accepted: &[&str]) -> Status {
    let message = format!(
        "the body of the request was in an unknown format - accepted media types include: {}",
        accepted.join(", ")
    );
    Status::new(Reason::UnsupportedMediaType, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_resources::Registry;

    fn pods() -> Resource {
        let pods = Registry::built_in().find_any("", "pods").unwrap();
        std::sync::Arc::into_inner(pods).unwrap()
    }

    fn check(header: &str, encoding: Encoding, shape: Shape) {
        let format = accept_for(&pods(), "", Verb::Get, header, false);
        assert_eq!(format, Ok(Format { encoding, shape, ..Format::JSON }), "{header}");
    }

    fn refusal(verb: Verb, header: &str) -> String {
        accept_for(&pods(), "", verb, header, false).unwrap_err().message
    }

    #[test]
    fn the_supported_media_type_with_the_highest_weight_wins() {
        check("", Encoding::Json, Shape::Whole);
        check("application/json;q=0.5,application/yaml", Encoding::Yaml, Shape::Whole);
        check("text/plain, */*;q=0.1", Encoding::Json, Shape::Whole);
        check(
            "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json",
            Encoding::Json,
            Shape::Table,
        );
        check("application/json;as=Table;v=v9;g=meta.k8s.io,application/json", Encoding::Json, Shape::Whole);
        let table = "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io";
        check(&format!("{table},application/json"), Encoding::Json, Shape::Whole);
        let accepted = "only the following media types are accepted: ";
        assert!(refusal(Verb::Get, table).starts_with(accepted));
        assert!(refusal(Verb::Get, "application/json;g=meta.k8s.io").starts_with(accepted));
        assert!(refusal(Verb::Watch, "application/yaml").starts_with(accepted));
        assert!(refusal(Verb::Get, "application/*").starts_with("406: Not Acceptable"));
        assert!(refusal(Verb::List, "garbage").ends_with(STREAMED[1]));
    }

    #[test]
    fn errors_are_never_converted_to_tables() {
        let table = "application/yaml;as=Table;v=v1;g=meta.k8s.io";
        assert_eq!(accept_for_errors(table, false), Format { pretty: true, ..Format::JSON });
        assert_eq!(accept_for_errors(&format!("{table},application/yaml"), false).encoding, Encoding::Yaml);
    }

    #[test]
    fn bodies_and_patches_have_known_types() {
        assert_eq!(body_encoding("Application/YAML; charset=utf-8"), Ok(Encoding::Yaml));
        assert_eq!(body_encoding("application/json;x"), Err(unsupported(&READABLE)));
        assert_eq!(patch_kind("application/merge-patch+json; charset=utf-8", true), Ok(PatchKind::Merge));
        assert!(patch_kind("application/json", false).unwrap_err().message.starts_with("415"));
        assert!(patch_kind("application/merge-patch+json ,x", false).unwrap_err().message.starts_with("the body"));
    }

    /// Upstream's namespace controller prefers protobuf when it deletes any kind of resource.
    #[test]
    fn custom_resources_support_protobuf_only_for_metadata() {
        let mut foos = pods();
        foos.is_custom = true;
        let encoding = |header: &str| accept_for(&foos, "", Verb::Get, header, false).map(|format| format.encoding);
        let protobuf = "application/vnd.kubernetes.protobuf";
        assert_eq!(encoding(&format!("{protobuf},application/json")), Ok(Encoding::Json));
        let metadata = format!("{protobuf};as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json");
        assert_eq!(encoding(&metadata), Ok(Encoding::Protobuf));
        assert_eq!(encoding(protobuf), Err(not_acceptable(&READABLE)));
    }
}

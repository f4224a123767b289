//! Reads objects from files, directories, URLs, standard input and kustomizations.

use std::borrow::Cow;
use std::io::{ErrorKind, Read};
use std::path::Path;

use super::api::{self, Api, BODY_BYTES_MAX};
use super::args::Args;
use super::kubeconfig::Target;
use super::prelude::*;
use super::{glob, kustomize};
use skiff_base::text;
use skiff_object::codec::yaml;
use skiff_object::schema::decode_untyped;

pub const FILES: &str = "
    -f, --filename=FILE  File, directory, pattern or URL with objects; - is standard input
    -k, --kustomize=DIR  Directory with a kustomization
    -R, --recursive  Also read the subdirectories of --filename";

const REDIRECTS_MAX: usize = 10;

pub fn are_given(args: &Args) -> bool {
    args.has("filename") || args.has("kustomize")
}

/// The objects of `-f` or `-k`, each with its source. A file that cannot be parsed is reported and skipped.
pub fn load(cx: &Context) -> Result<Vec<(Tree, String)>> {
    ensure!(are_given(cx), "must specify one of -f and -k");
    if cx.has("kustomize") {
        ensure!(!cx.has("filename") && !cx.on("recursive"), "only one of -f or -k can be specified");
        let dir = cx.text("kustomize");
        return Ok(kustomize::build(Path::new(dir), true)?.into_iter().map(|object| (object, dir.into())).collect());
    }
    let mut sources = Vec::new();
    for name in cx.list("filename") {
        let is_literal = name == "-" || is_url(name) || Path::new(name).exists();
        let paths = if is_literal { vec![name.to_owned()] } else { glob::expand(name)? };
        ensure!(!paths.is_empty(), "the path {name:?} does not exist");
        for path in paths {
            if Path::new(&path).is_dir() {
                walk(Path::new(&path), cx.on("recursive"), &mut sources)
                    .with_context(|| format!("cannot read {path}"))?;
            } else {
                sources.push(path);
            }
        }
    }
    ensure!(
        !sources.is_empty(),
        "error reading [{}]: recognized file extensions are [.json .yaml .yml]",
        cx.list("filename").join(" ")
    );
    let mut found = Vec::new();
    for source in &sources {
        let shown = if source == "-" { "STDIN" } else { source };
        let parsed = read_source(source).and_then(|text| objects(&text, shown));
        found.extend(cx.report(parsed).into_iter().flatten().map(|object| (object, shown.to_owned())));
    }
    Ok(found)
}

/// The objects in a text, with lists flattened.
pub fn objects(text: &str, source: &str) -> Result<Vec<Tree>> {
    // Upstream reads by lines and ends each with a newline, which a block scalar at the end of the file keeps.
    let text = if text.ends_with('\n') { Cow::Borrowed(text) } else { Cow::Owned(format!("{text}\n")) };
    flatten(parse(&text).with_context(|| format!("error parsing {source}"))?, source)
}

/// The objects in documents and their lists. Each must have an API version and a kind.
pub fn flatten(mut pending: Vec<Tree>, source: &str) -> Result<Vec<Tree>> {
    pending.reverse();
    let mut objects = Vec::new();
    while let Some(mut object) = pending.pop() {
        if object.kind().ends_with("List") && object.get("items").is_some() {
            pending.extend(select::list_items(&mut object).into_iter().rev());
            continue;
        }
        for field in ["apiVersion", "kind"] {
            ensure!(
                !object.text(field).is_empty(),
                "error validating {source:?}: error validating data: {field} not set{}",
                if field == "kind" { " (Object 'Kind' is missing)" } else { "" }
            );
        }
        for field in ["metadata.name", "metadata.namespace"] {
            ensure!(
                !object.has(field) || object.field(field).is_string(),
                "unable to decode {source:?}: {field} must be a string: put it in quotes"
            );
        }
        objects.push(object);
    }
    Ok(objects)
}

/// Parses a stream of JSON or YAML documents.
pub fn parse(text: &str) -> Result<Vec<Tree>> {
    parse_with_strings(text, &[])
}

/// The words in `strings` need no quotes to be strings.
pub(crate) fn parse_with_strings(text: &str, strings: &[&str]) -> Result<Vec<Tree>> {
    if text.trim_start().starts_with('{')
        && let Ok(documents) = serde_json::Deserializer::from_str(text).into_iter().collect()
    {
        return Ok(documents);
    }
    let documents = yaml::documents_with_strings(text.as_bytes(), strings)?;
    documents.iter().map(|json| Ok(decode_untyped(json)?.tree)).collect()
}

/// Parses one document; `null` if the text is empty.
pub fn parse_one(text: &str) -> Result<Tree> {
    let mut documents = parse(text)?;
    ensure!(documents.len() < 2, "expected one document, found {}", documents.len());
    Ok(documents.pop().unwrap_or_default())
}

/// Reads a file; `-` is standard input.
pub fn read(name: &str) -> Result<Vec<u8>> {
    let reader: Box<dyn Read> = match name {
        "-" => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(name).map_err(|error| match error.kind() {
            ErrorKind::NotFound => anyhow!("open {name}: no such file or directory"),
            _ => anyhow!("open {name}: {error}"),
        })?),
    };
    let mut bytes = Vec::new();
    reader.take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).with_context(|| format!("cannot read {name}"))?;
    ensure!(bytes.len() <= BODY_BYTES_MAX, "{name} is larger than {} MiB", BODY_BYTES_MAX >> 20);
    Ok(bytes)
}

pub fn read_text(name: &str) -> Result<String> {
    text::decode_file(&read(name)?).with_context(|| format!("cannot read {name}"))
}

/// Like [`read_text`], but also for URLs.
pub fn read_source(name: &str) -> Result<String> {
    if is_url(name) { download(name) } else { read_text(name) }
}

pub fn is_url(name: &str) -> bool {
    name.starts_with("http://") || name.starts_with("https://")
}

/// Downloads without the kubeconfig's credentials.
fn download(first: &str) -> Result<String> {
    let mut url = first.to_owned();
    for _ in 0..REDIRECTS_MAX {
        let uri: http::Uri = url.parse().with_context(|| format!("invalid URL {url:?}"))?;
        let scheme = uri.scheme_str().unwrap_or("https");
        let origin = format!("{scheme}://{}", uri.authority().map_or("", |authority| authority.as_str()));
        let target = Target { cluster: json!({"server": origin}), user: Tree::Null, namespace: String::new() };
        let client = Api::new(&target, &Args::default())?;
        let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str())).header("accept", "*/*");
        let response = client.run(client.exchange(&request))?;
        let status = response.status();
        let Some(location) = response.headers().get("location").filter(|_| status.is_redirection()) else {
            ensure!(
                status == 200,
                "unable to read URL {first:?}, server reported {status}, status code={}",
                status.as_u16()
            );
            return Ok(text::decode_file(&client.run(api::collect(response))?)?);
        };
        url = match location.to_str()? {
            absolute if is_url(absolute) => absolute.into(),
            host if host.starts_with("//") => format!("{scheme}:{host}"),
            path if path.starts_with('/') => origin + path,
            name => format!("{origin}{}/{name}", uri.path().rsplit_once('/').unwrap_or_default().0),
        };
    }
    bail!("unable to read URL {first:?}: stopped after {REDIRECTS_MAX} redirects")
}

fn walk(dir: &Path, recursive: bool, files: &mut Vec<String>) -> Result<()> {
    let mut names =
        dir.read_dir()?.map(|entry| Ok(entry?.path().to_string_lossy().into_owned())).collect::<Result<Vec<_>>>()?;
    names.sort();
    for name in names {
        let path = Path::new(&name);
        if !path.is_dir() && [".json", ".yaml", ".yml"].iter().any(|ending| name.to_lowercase().ends_with(ending)) {
            files.push(name);
        } else if recursive && path.is_dir() && !path.is_symlink() {
            walk(path, true, files)?;
        }
    }
    Ok(())
}

//! Parses objects as kustomize does: with the booleans of YAML 1.2, where `yes`, `no`, `on` and `off` are strings.

use libyaml_safer::{ScalarStyle, Scanner, TokenData};

use super::resource::Resource;
use crate::manifests;
use crate::prelude::*;

const FORMER_BOOLEANS: [&str; 6] = ["y", "n", "yes", "no", "on", "off"];

pub fn resources(text: &str, source: &str) -> Result<Vec<Resource>> {
    let documents = parse(text).with_context(|| format!("error parsing {source}"))?;
    let objects = manifests::flatten(documents, source)?;
    if let Some(nameless) = objects.iter().find(|object| object.name().is_empty()) {
        bail!("{source}: a {} has no metadata.name", nameless.kind());
    }
    Ok(objects.into_iter().map(Resource::new).collect())
}

/// The documents that are not empty.
pub fn parse(text: &str) -> Result<Vec<Tree>> {
    // This comes first because it refuses the invalid input that the scanner does not survive.
    let mut documents = manifests::parse(text)?;
    if let Some(quoted) = quote_former_booleans(text) {
        documents = manifests::parse(&quoted)?;
    }
    documents.retain(|document| *document != json!({}));
    Ok(documents)
}

/// `None` if there are none.
fn quote_former_booleans(text: &str) -> Option<String> {
    // The scanner needs a final line break.
    let terminated = format!("{text}\n");
    let mut input = terminated.as_bytes();
    let mut scanner = Scanner::new();
    scanner.set_input_string(&mut input);

    let mut quoted = String::new();
    let mut copied = 0;
    for token in scanner.map_while(Result::ok) {
        let TokenData::Scalar { value, style: ScalarStyle::Plain } = &token.data else { continue };
        let start = token.start_mark.index as usize;
        if FORMER_BOOLEANS.iter().any(|word| word.eq_ignore_ascii_case(value)) && text.get(start..)?.starts_with(value)
        {
            quoted += &format!("{}\"{value}\"", &text[copied..start]);
            copied = start + value.len();
        }
    }
    (copied > 0).then(|| quoted + &text[copied..])
}

//! The content of generated ConfigMaps and Secrets, for `create` and kustomize.

use std::path::Path;

use sha2::{Digest, Sha256};

use super::fields::to_base64;
use super::manifests;
use super::prelude::*;
use skiff_base::hex::hex;

pub struct Sources<'a> {
    /// `KEY=VALUE`.
    pub literals: Vec<&'a str>,
    /// `[KEY=]PATH`. The content is stored byte for byte.
    pub files: Vec<&'a str>,
    pub env_files: Vec<&'a str>,
    /// Whether a key without a value in an env file is looked up in the environment.
    pub reads_environment: bool,
}

impl Sources<'_> {
    /// `locate` turns a path into the name of the file to read.
    pub(crate) fn add_to(&self, object: &mut Tree, locate: &dyn Fn(&str) -> Result<String>) -> Result<()> {
        for literal in &self.literals {
            let (key, value) = literal
                .split_once('=')
                .ok_or_else(|| anyhow!("invalid literal source {literal}, expected key=value"))?;
            add(object, key, value.as_bytes())?;
        }
        for source in &self.files {
            let (key, path) = source.split_once('=').unwrap_or((source.rsplit('/').next().unwrap_or(source), source));
            let path = locate(path)?;
            if source.contains('=') || !Path::new(&path).is_dir() {
                add(object, key, &manifests::read(&path)?)?;
                continue;
            }
            for entry in std::fs::read_dir(&path).with_context(|| format!("cannot read {path}"))? {
                let entry = entry?;
                if entry.file_type()?.is_file() {
                    add(
                        object,
                        &entry.file_name().to_string_lossy(),
                        &manifests::read(&entry.path().to_string_lossy())?,
                    )?;
                }
            }
        }
        for file in &self.env_files {
            let text = manifests::read_text(&locate(file)?)?;
            for line in
                text.split(['\n', '\r']).map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with('#'))
            {
                match line.split_once('=') {
                    Some((key, value)) => add(object, key, value.as_bytes())?,
                    None if self.reads_environment => {
                        add(object, line, std::env::var(line).unwrap_or_default().as_bytes())?
                    }
                    None => add(object, line, b"")?,
                }
            }
        }
        Ok(())
    }
}

pub fn add(object: &mut Tree, key: &str, value: &[u8]) -> Result<()> {
    let is_valid = !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    ensure!(is_valid, "{key:?} is not a valid key name: only letters, digits, '-', '_' and '.' are allowed");
    ensure!(
        object["data"].get(key).or(object["binaryData"].get(key)).is_none(),
        "cannot add key {key:?}, another key by that name already exists"
    );
    match std::str::from_utf8(value) {
        _ if object.kind() == "Secret" => object["data"][key] = to_base64(value).into(),
        Ok(text) => object["data"][key] = text.into(),
        Err(_) => object["binaryData"][key] = to_base64(value).into(),
    }
    Ok(())
}

/// The name suffix for the content. kubectl includes the name in it; kustomize an empty one.
pub fn hash(object: &Tree, name: &str) -> String {
    let mut hashed = json!({"kind": object.kind(), "name": name, "data": object.get("data").unwrap_or(&json!(""))});
    if object.kind() == "Secret" {
        hashed["type"] = object.text("type").into();
    }
    for field in ["binaryData", "stringData"].into_iter().filter(|field| object.has(field)) {
        hashed[field] = object[field].clone();
    }
    // No vowels, and no digits that look like them.
    let digits = hex(&Sha256::digest(hashed.json())[..5]);
    digits.chars().map(|c| "013ae".find(c).map_or(c, |at| char::from(b"ghkmt"[at]))).collect()
}

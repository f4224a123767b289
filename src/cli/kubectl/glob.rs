//! Expands patterns in file names like Go's `filepath.Glob`: `*`, `?`, `[a-z]`, `[^a-z]`, and `\` to escape.
//!
//! Unlike in a shell, wildcards also match a leading dot.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::str::Chars;

use super::prelude::*;
use skiff_object::regexp::Regexp;

/// The existing paths that match, sorted.
pub fn expand(pattern: &str) -> Result<Vec<String>> {
    let mut paths = vec![PathBuf::from(if pattern.starts_with('/') { "/" } else { "" })];
    for part in pattern.split('/').filter(|part| !part.is_empty()) {
        if !part.contains(['*', '?', '[', '\\']) {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        }

        let regexp =
            compile(part).ok_or_else(|| anyhow!("pattern {pattern:?} is not valid: syntax error in pattern"))?;
        let mut matches = Vec::new();
        for dir in paths {
            matches.extend(names(&dir)?.iter().filter(|name| regexp.is_match(name)).map(|name| dir.join(name)));
        }
        paths = matches;
    }

    // A broken link stays, so that reading it reports the error.
    paths.retain(|path| path.symlink_metadata().is_ok());
    Ok(paths.iter().map(|path| path.to_string_lossy().into_owned()).collect())
}

/// A directory that cannot be read is an error: `apply --prune` would delete the objects of its files.
fn names(dir: &Path) -> Result<Vec<String>> {
    let entries = match Path::new(".").join(dir).read_dir() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// `None` if the pattern is invalid.
fn compile(pattern: &str) -> Option<Regexp> {
    let mut regexp = String::from("(?s)^");
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        match c {
            '*' => regexp += ".*",
            '?' => regexp += ".",
            '[' => regexp += &class(&mut chars)?,
            '\\' => regexp += &literal(chars.next()?),
            c => regexp += &literal(c),
        }
    }
    Regexp::new(&(regexp + "$")).ok()
}

/// Reads a class up to its closing bracket.
fn class(chars: &mut Chars<'_>) -> Option<String> {
    let mut class = String::from(if skip(chars, '^') { "[^" } else { "[" });
    loop {
        class += &member(chars)?;
        if skip(chars, '-') {
            class += &format!("-{}", member(chars)?);
        }
        if skip(chars, ']') {
            return Some(class + "]");
        }
    }
}

fn member(chars: &mut Chars<'_>) -> Option<String> {
    match chars.next()? {
        '-' | ']' => None,
        '\\' => chars.next().map(literal),
        c => Some(literal(c)),
    }
}

fn skip(chars: &mut Chars<'_>, expected: char) -> bool {
    chars.as_str().starts_with(expected) && chars.next().is_some()
}

fn literal(c: char) -> String {
    format!("\\x{{{:x}}}", u32::from(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_go() {
        let dir = tempfile::tempdir().unwrap();
        let root = format!("{}/", dir.path().display());
        for file in ["b/app.yaml", "a/app.yaml", "a/x.yml", ".hidden.yaml", "1.yaml", "ä.yaml", "*.txt", "1-yaml"] {
            let path = dir.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }

        for (pattern, expected) in [
            ("*.yaml", ".hidden.yaml 1.yaml ä.yaml"),
            ("?.yaml", "1.yaml ä.yaml"),
            ("*/app.yaml", "a/app.yaml b/app.yaml"),
            ("**/*.y*ml", "a/app.yaml a/x.yml b/app.yaml"),
            ("[0-9a]", "a"),
            ("[^0-9].yaml", "ä.yaml"),
            ("\\*.*", "*.txt"),
            ("missing/*", ""),
            ("missing.yaml", ""),
        ] {
            let found = expand(&format!("{root}{pattern}")).unwrap();
            assert_eq!(found.join(" ").replace(&root, ""), expected, "{pattern}");
        }
    }

    #[test]
    fn invalid_patterns_are_errors() {
        for pattern in ["[", "[]", "[a-]", "[^", "a\\"] {
            assert!(expand(pattern).unwrap_err().to_string().contains("is not valid"), "{pattern}");
        }
    }
}

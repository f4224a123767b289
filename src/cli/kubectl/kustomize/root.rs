//! The directory of one kustomization, and the files that it may read.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::shape;
use crate::manifests;
use crate::prelude::*;

const FILE_NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

pub struct Root {
    pub dir: PathBuf,
    /// The directories of the kustomizations that include this one.
    parents: Vec<PathBuf>,
    /// Whether files must be below the directory.
    is_restricted: bool,
    /// The first OpenAPI document that any kustomization of the build names. It applies to all that follow.
    openapi: Rc<OnceCell<Tree>>,
}

impl Root {
    pub fn open(dir: &Path, is_restricted: bool) -> Result<Self> {
        let dir = dir
            .canonicalize()
            .with_context(|| format!("cannot open {} (Git URLs are not supported)", dir.display()))?;
        Ok(Self { dir, parents: Vec::new(), is_restricted, openapi: Rc::default() })
    }

    /// The root of a base or a component.
    pub fn enter(&self, name: &str) -> Result<Self> {
        let dir = Self::open(&self.dir.join(name), self.is_restricted)?.dir;
        let mut parents = self.parents.clone();
        parents.push(self.dir.clone());
        ensure!(!parents.contains(&dir), "cycle detected: {} includes itself", dir.display());
        Ok(Self { dir, parents, is_restricted: self.is_restricted, openapi: self.openapi.clone() })
    }

    pub(crate) fn kustomization_file(&self) -> Result<&'static str> {
        let names: Vec<_> = FILE_NAMES.into_iter().filter(|name| self.dir.join(name).exists()).collect();
        ensure!(names.len() == 1, "{} must contain exactly one of {}", self.dir.display(), FILE_NAMES.join(", "));
        Ok(names[0])
    }

    pub(crate) fn locate(&self, name: &str) -> Result<String> {
        let path = self.dir.join(name).canonicalize().with_context(|| format!("cannot open {name}"))?;
        ensure!(
            !self.is_restricted || path.starts_with(&self.dir),
            "file {name} is not in or below {}",
            self.dir.display()
        );
        Ok(path.to_string_lossy().into())
    }

    pub fn read(&self, name: &str) -> Result<String> {
        ensure!(
            !["?ref=", ".git/", "git@"].iter().any(|mark| name.contains(mark)),
            "{name}: Git URLs are not supported"
        );
        manifests::read_source(&if manifests::is_url(name) { name.into() } else { self.locate(name)? })
    }

    /// Reads a file of settings. Like kustomize, this ignores the documents after the first.
    pub(crate) fn read_one(&self, name: &str) -> Result<Tree> {
        let mut documents = manifests::parse(&self.read(name)?)?.into_iter();
        let first = documents.next().unwrap_or_default();
        if documents.next().is_some() {
            eprintln!("Warning: {}: only the first document is used", self.dir.join(name).display());
        }
        Ok(first)
    }

    /// Follows the field `openapi`. Its `version` can only name the built-in schemas.
    pub(crate) fn use_openapi(&self, field: &Tree) -> Result<()> {
        let field = shape::strict_if_present(field, "path version")?;
        if field.has("path") && self.openapi.get().is_none() {
            let document = self.read_one(field.text("path"))?;
            ensure!(document.has("definitions"), "{} has no definitions", field.text("path"));
            self.openapi.get_or_init(|| document);
        }
        Ok(())
    }

    pub(crate) fn openapi(&self) -> Option<&Tree> {
        self.openapi.get()
    }
}

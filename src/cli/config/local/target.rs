//! Decides which cluster a command is about: that of this machine, or that of the user's kubeconfig.
//!
//! `$KUBECONFIG` is the user's choice. `~/.kube/config` may be left from a former cluster, so a machine's own server
//! outranks it, and the command says so.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Result, bail};

use super::Installation;
use skiff_security::kubeconfig::Kubeconfig;
use skiff_security::tls;

static CONTEXT: OnceLock<String> = OnceLock::new();

/// The value of `--context`. It applies to every kubeconfig that this process reads as a user.
pub fn chosen_context() -> Option<&'static str> {
    CONTEXT.get().map(String::as_str)
}

pub(super) fn choose_context(name: &str) {
    CONTEXT.get_or_init(|| name.to_owned());
}

/// The kubeconfigs that kubectl would read.
#[derive(Default)]
pub(super) struct UserFiles {
    /// `$KUBECONFIG`
    pub listed: Option<PathBuf>,
    /// `~/.kube/config`, if it exists.
    pub home: Option<PathBuf>,
}

impl UserFiles {
    pub fn find() -> Self {
        let home = skiff_base::home::directory().map(|home| home.join(".kube/config"));
        Self { listed: super::listed_kubeconfigs(), home: home.filter(|path| path.is_file()) }
    }

    pub fn first(&self) -> Option<&Path> {
        self.listed.as_deref().or(self.home.as_deref())
    }

    /// The kubeconfig for a command that names no cluster. `has_service` says that a server is installed.
    pub fn or_that_of<'a>(&'a self, machine: &'a Installation, has_service: bool) -> &'a Path {
        let Some(own) = self.first() else { return &machine.kubeconfig };
        match File::open(&machine.kubeconfig) {
            Ok(_) => {
                let authorities = Kubeconfig::read(&machine.kubeconfig).ok().and_then(|it| it.authorities);
                if authorities.is_some_and(|pem| is_of_other_cluster(own, &pem)) {
                    note_machine_instead_of(own);
                }
                &machine.kubeconfig
            }
            // The server has not written it yet.
            Err(error) if error.kind() == ErrorKind::NotFound && has_service => &machine.kubeconfig,
            Err(_) => own,
        }
    }

    /// The kubeconfig with which to ask for what the server in `data_dir` would have on its disk. `None` means that disk.
    pub fn instead_of(&self, data_dir: &Path) -> Option<&Path> {
        let is_server = data_dir.join("server").read_dir().is_ok();
        if is_server { self.listed.as_deref().filter(|own| is_other_cluster(own, data_dir)) } else { self.first() }
    }

    /// Says that the command takes the cluster in `data_dir`, if `~/.kube/config` is for another.
    pub fn note_other_than(&self, data_dir: &Path) {
        if let Some(home) = self.home.as_ref().filter(|home| self.listed.is_none() && contradicts(home, data_dir)) {
            note_machine_instead_of(home);
        }
    }

    /// Fails if the user works with another cluster than the one whose files the command would read or change.
    pub fn refuse_other_than(&self, data_dir: &Path) -> Result<()> {
        self.note_other_than(data_dir);
        let Some(own) = self.listed.as_deref().filter(|own| contradicts(own, data_dir)) else { return Ok(()) };
        bail!(
            "this command works on this machine's files, but {} is for another cluster: run it on a machine of that \
             cluster, or add --data-dir {}",
            own.display(),
            data_dir.display()
        )
    }
}

fn note_machine_instead_of(kubeconfig: &Path) {
    eprintln!("note: this is the cluster of this machine, and {} is for another cluster", kubeconfig.display());
}

/// Whether the current context of `kubeconfig` is for a cluster to which `data_dir` does not belong.
pub fn is_other_cluster(kubeconfig: &Path, data_dir: &Path) -> bool {
    is_of_other_cluster(kubeconfig, &authorities_in(data_dir))
}

/// As [`is_other_cluster`], but only if `data_dir` belongs to a cluster.
fn contradicts(kubeconfig: &Path, data_dir: &Path) -> bool {
    !authorities_in(data_dir).is_empty() && is_other_cluster(kubeconfig, data_dir)
}

fn authorities_in(data_dir: &Path) -> String {
    let files = ["server/tls/server-ca.crt", "agent/server-ca.crt"];
    files.iter().filter_map(|file| std::fs::read_to_string(data_dir.join(file)).ok()).collect()
}

/// A kubeconfig that cannot be used names no cluster.
fn is_of_other_cluster(kubeconfig: &Path, authorities_pem: &str) -> bool {
    let Ok(kubeconfig) = Kubeconfig::read(kubeconfig) else { return false };
    let parse = |pem: &str| tls::certificates(pem).unwrap_or_default();
    let theirs = parse(kubeconfig.authorities.as_deref().unwrap_or_default());
    !parse(authorities_pem).iter().any(|authority| theirs.contains(authority))
}

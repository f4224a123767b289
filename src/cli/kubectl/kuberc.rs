//! The user's preferences in a kuberc file: aliases, default flags, and which credential plugins may run.

use std::path::PathBuf;

use super::args::{self, Args};
use super::prelude::*;
use super::{manifests, plugins};
use skiff_security::kubeconfig::files::File;

pub const API_VERSION: &str = "kubectl.config.k8s.io/v1beta1";
pub const POLICY: &str = "credentialPluginPolicy";
pub const ALLOWLIST: &str = "credentialPluginAllowlist";
const FIELDS: [&str; 6] = ["apiVersion", "kind", "aliases", "defaults", POLICY, ALLOWLIST];

#[derive(Default)]
pub struct Kuberc {
    /// `None` if preferences are disabled.
    pub path: Option<PathBuf>,
    /// `null` if there are none.
    pub content: Tree,
    has_other_documents: bool,
}

impl Kuberc {
    /// A missing file is empty.
    pub fn load(args: &Args) -> Result<Self> {
        let variable = std::env::var("KUBERC").unwrap_or_default();
        ensure!(variable != "off" || !args.has("kuberc"), "KUBERC=off and passing kuberc flag are mutually exclusive");
        if variable == "off" || std::env::var("KUBECTL_KUBERC").is_ok_and(|value| value == "false") {
            return Ok(Self::default());
        }
        let default = skiff_base::home::directory().unwrap_or_default().join(".kube/kuberc");
        let name = or(args.text("kuberc"), or(&variable, &default.to_string_lossy())).to_owned();
        let path = PathBuf::from(&name);
        let text = if path.exists() { manifests::read_text(&name)? } else { String::new() };
        let documents = manifests::parse(&text).with_context(|| format!("error parsing {name}"))?;
        let content = documents.iter().find(|document| document["apiVersion"] == API_VERSION).cloned();
        let has_other_documents = documents.len() > usize::from(content.is_some());
        Ok(Self { path: Some(path), content: content.unwrap_or_default(), has_other_documents })
    }

    /// Loads the file before the command line can be parsed, and warns about what is ignored.
    pub fn for_command_line(words: &[String]) -> Result<Self> {
        let (flags, mut own) = (args::flags(&["--kuberc=FILE", "-v, --v=LEVEL"]), Vec::new());
        for (at, word) in words.iter().enumerate().take_while(|(_, word)| *word != "--") {
            if flags.iter().any(|flag| flag.consumes_next(word.split('=').next().unwrap_or_default())) {
                own.extend(words[at..].iter().take(if word.contains('=') { 1 } else { 2 }).cloned());
            }
        }
        let args = Args::parse(&own, &flags, false).unwrap_or_default();
        let kuberc = Self::load(&args)?;
        if let Some(path) = kuberc.path.as_ref().filter(|_| kuberc.content.is_null()) {
            let is_creating = words.windows(2).any(|pair| pair == ["kuberc", "set"]);
            ensure!(path.exists() || !args.has("kuberc") || is_creating, "the kuberc file {path:?} does not exist");
            if kuberc.has_other_documents {
                eprintln!("Warning: ignoring {}: its apiVersion is not {API_VERSION}", path.display());
            }
            args.log(5, &format!("kuberc: no preferences found in {}", path.display()));
        }
        for (field, _) in kuberc.content.entries().iter().filter(|(field, _)| !FIELDS.contains(field)) {
            eprintln!("Warning: kuberc: strict decoding error: unknown field {field:?}");
        }
        Ok(kuberc)
    }

    /// Fails if the policy forbids a credential plugin.
    pub fn check_plugin(&self, program: &str) -> Result<()> {
        let is_listed = |entry: &Tree| {
            let name = or(entry.text("command"), entry.text("name"));
            name == program
                || plugins::find_program(name).is_some_and(|file| Some(file) == plugins::find_program(program))
        };
        match (self.content.text(POLICY), self.content.items(ALLOWLIST)) {
            ("" | "AllowAll", []) => Ok(()),
            ("DenyAll", []) => bail!("plugin {program:?} not allowed: policy set to \"DenyAll\""),
            ("Allowlist", entries) if entries.iter().any(is_listed) => Ok(()),
            ("Allowlist", _) => bail!("{program:?} is not permitted by the credential plugin allowlist"),
            (other, []) => bail!("unknown {POLICY} {other:?}"),
            _ => bail!("misconfigured credential plugin allowlist: {POLICY} must be Allowlist"),
        }
    }

    pub fn save(&self) -> Result<()> {
        let path = self.path.clone().context("kuberc is disabled")?;
        ensure!(!self.has_other_documents, "{} has documents of other versions: use an editor", path.display());
        super::kubeconfig::save(&mut File { path: path.clone(), content: self.content.clone() })?;
        outln!("Updated {}", path.display());
        Ok(())
    }
}

//! The flags that say where a node gets images.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

use super::NodeConfig;
use skiff_cluster::join::InheritedImages;
use skiff_runtime::images::auth;
use skiff_runtime::images::context::ImageSources;
use skiff_runtime::registries::{self, Registries};

const REGISTRIES_FILE: &str = "/etc/skiff/registries.yaml";

#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Put the images of an archive on all nodes, as in `docker save app:dev | skiff image import -`
    Import {
        /// Archive in Docker's format or with an OCI layout, plain or packed with gzip or zstd; - is standard input
        #[arg(value_name = "FILE")]
        archive: PathBuf,
        #[command(flatten)]
        api: crate::commands::KubeconfigFlag,
    },
    /// List the images of the cluster, with their nodes and pods
    List(crate::commands::KubeconfigFlag),
    /// Remove an image from the cluster and its nodes
    Remove {
        /// Name of the image, such as app:dev
        #[arg(value_name = "IMAGE")]
        name: String,
        /// Remove it although pods use it; their containers then cannot restart
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        api: crate::commands::KubeconfigFlag,
    },
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Images")]
pub struct ImageFlags {
    /// Mirrors, rewrites, TLS settings and credentials of registries [default: /etc/skiff/registries.yaml]
    #[arg(long, value_name = "FILE", env = "SKIFF_PRIVATE_REGISTRY")]
    pub private_registry: Option<PathBuf>,
    /// Do not fall back to a registry when its mirrors fail
    #[arg(long, env = "SKIFF_DISABLE_DEFAULT_REGISTRY_ENDPOINT")]
    pub disable_default_registry_endpoint: bool,
    /// Registry of a --pause-image that names none. Imported images also get a name in it. Agents inherit it
    #[arg(long, value_name = "HOST[:PORT]", env = "SKIFF_SYSTEM_DEFAULT_REGISTRY", value_parser = registry)]
    pub system_default_registry: Option<String>,
    /// Share images with the other nodes that have this flag. Agents inherit it from the server
    #[arg(long, env = "SKIFF_EMBEDDED_REGISTRY")]
    pub embedded_registry: bool,
}

impl ImageFlags {
    /// `registries.yaml` applies only to a containerd that skiff starts.
    pub fn read(&self, runs_containerd: bool, warnings: &mut Vec<String>) -> Result<ImageSources> {
        let mut registries = if runs_containerd { self.registries(warnings)? } else { Registries::default() };
        registries.mirrors_only = self.disable_default_registry_endpoint;
        let default_registry = self.system_default_registry.clone();
        Ok(ImageSources { registries, default_registry, has_peers: self.embedded_registry })
    }

    /// Adds --system-default-registry to an image that names no registry.
    pub(crate) fn system_image(&self, image: String) -> String {
        in_registry(self.system_default_registry.as_deref(), image)
    }

    fn registries(&self, warnings: &mut Vec<String>) -> Result<Registries> {
        let path = self.private_registry.as_deref().unwrap_or(Path::new(REGISTRIES_FILE));
        // A user who may not read the default file cannot run a node either.
        let is_optional =
            |kind| self.private_registry.is_none() && matches!(kind, ErrorKind::NotFound | ErrorKind::PermissionDenied);
        match super::file::read_limited(path) {
            Ok(text) => {
                let mut problems = Vec::new();
                let parsed = Registries::parse(&text, self.disable_default_registry_endpoint, &mut problems);
                warnings.extend(problems.iter().map(|problem| format!("{}: {problem}", path.display())));
                parsed.map_err(|problem| anyhow!("{}: {problem}", path.display()))
            }
            Err(error) if is_optional(error.kind()) => Ok(Registries::default()),
            Err(error) if error.kind() == ErrorKind::NotFound && !self.disable_default_registry_endpoint => {
                warnings.push(format!("ignoring --private-registry {}: it does not exist", path.display()));
                Ok(Registries::default())
            }
            Err(error) => Err(error).with_context(|| format!("cannot read --private-registry {}", path.display())),
        }
    }
}

/// The settings that agents inherit from the server that they join, as in k3s.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterImages(pub(crate) InheritedImages);

impl ClusterImages {
    pub fn of(server: &NodeConfig) -> Self {
        Self(InheritedImages {
            embedded_registry: server.images.has_peers,
            system_default_registry: server.images.default_registry.clone(),
        })
    }

    /// An agent's own registry wins.
    pub fn apply(self, mut agent: NodeConfig) -> NodeConfig {
        agent.images.has_peers |= self.0.embedded_registry;
        agent.images.default_registry = agent.images.default_registry.or(self.0.system_default_registry);
        agent.pause_image = agent.pause_image.map(|image| in_registry(agent.images.default_registry.as_deref(), image));
        agent
    }
}

fn in_registry(registry: Option<&str>, image: String) -> String {
    match registry {
        Some(registry) if auth::split(&image).1 == image => format!("{registry}/{image}"),
        _ => image,
    }
}

fn registry(text: &str) -> Result<String, String> {
    let host = text.trim_end_matches('/').to_ascii_lowercase();
    let is_valid = registries::is_host(&host) && (host.contains(['.', ':']) || host == "localhost");
    is_valid.then_some(host).ok_or_else(|| "expected a host with a dot or a port, such as registry.example:5000".into())
}

#[cfg(test)]
mod tests {
    use super::super::tests::server_of;

    #[test]
    fn agents_inherit_what_they_do_not_set() {
        let node = |args| server_of(args).unwrap().node;
        let cluster = super::ClusterImages::of(&node("--embedded-registry --system-default-registry r.example"));
        for (args, pause) in [
            ("--pause-image p", "r.example/p"),
            ("--pause-image p --system-default-registry own.example", "own.example/p"),
        ] {
            let agent = cluster.clone().apply(node(args));
            assert_eq!((agent.images.has_peers, agent.pause_image.as_deref()), (true, Some(pause)));
        }
    }

    #[test]
    fn the_default_registry_completes_the_pause_image() {
        let pause = |args| server_of(&format!("--system-default-registry r.example {args}")).unwrap().node.pause_image;
        assert_eq!(pause("--pause-image team/pause:1").unwrap(), "r.example/team/pause:1");
        assert_eq!(pause("--pause-image other.example/pause").unwrap(), "other.example/pause");
        assert_eq!(pause(""), None);
        assert!(server_of("--system-default-registry https://r.example").is_err());
    }
}

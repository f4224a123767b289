//! The arguments of `skiff image`.

use std::path::PathBuf;

use clap::Subcommand;

use crate::commands::KubeconfigFlag;

#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Put the images of an archive on all nodes, as in `docker save app:dev | skiff image import -`
    Import {
        /// Archive in Docker's format or with an OCI layout, plain or packed with gzip or zstd; - is standard input
        #[arg(value_name = "FILE")]
        archive: PathBuf,
        #[command(flatten)]
        api: KubeconfigFlag,
    },
    /// List the images of the cluster, with their nodes and pods
    List(KubeconfigFlag),
    /// Remove an image from the cluster and its nodes
    Remove {
        /// Name of the image, such as app:dev
        #[arg(value_name = "IMAGE")]
        name: String,
        /// Remove it although pods use it; their containers then cannot restart
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        api: KubeconfigFlag,
    },
}

//! `skiff image import`: pushes the images of an archive.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;

use crate::registry::{Registry, chunks_of};
use crate::uploader::Uploader;
use crate::{cell, is_away, nodes, progress};
use skiff_admin::output;
use skiff_images::report::Placement;
use skiff_runtime::containerd::oci::{Descriptor, Manifest};
use skiff_runtime::images::archive;
use skiff_runtime::images::cluster::api::{Digest, Presence};

/// An index may contain an index, as when `docker save` writes an image with attestations.
const INDEX_DEPTH_MAX: usize = 4;

pub async fn run(registry: &Registry, path: &Path) -> Result<()> {
    let is_stdin = path == Path::new("-");
    let source = if is_stdin { "the archive on standard input".to_owned() } else { path.display().to_string() };
    if is_stdin && io::stdin().is_terminal() {
        bail!("standard input is a terminal: use `docker save NAME:TAG | skiff image import -`");
    }
    let file = if is_stdin { io::stdin().as_fd().try_clone_to_owned().map(File::from) } else { File::open(path) };
    let file = file.with_context(|| format!("cannot read {source}"))?;

    let uploader = Uploader::new(registry);
    let images = archive::load(&uploader, file, path).await.with_context(|| format!("cannot import {source}"))?;

    let mut failures = Vec::new();
    for (name, target) in images {
        let pushing = async {
            let root = send_children(registry, &uploader, &target, 0).await?;
            let root = root.map_err(|lacking| anyhow!("{name} is incomplete in the archive, which lacks {lacking}"))?;
            progress::write(&format!("Unpacking {name} on the nodes\n"));
            report(&registry.put_tag(&name, &target.media_type, root).await?)
        };
        failures.extend(pushing.await.err().map(|error| format!("{error:#}")));
    }
    if failures.is_empty() { Ok(()) } else { Err(anyhow!(failures.join("\n"))) }
}

/// Sends what an index or manifest refers to, and returns its content. The inner error is a blob that the archive lacks.
async fn send_children(
    registry: &Registry,
    uploader: &Uploader<'_>,
    parent: &Descriptor,
    depth: usize,
) -> Result<Result<Bytes, Digest>> {
    let digest = Digest::try_from(parent.digest.clone())?;
    let Some(content) = uploader.kept(&digest).filter(|_| depth <= INDEX_DEPTH_MAX) else { return Ok(Err(digest)) };
    let manifest: Manifest = serde_json::from_slice(&content).context("the archive has an invalid manifest")?;

    // `docker save` writes the whole index, but only the platforms that Docker has.
    for child in &manifest.manifests {
        if let Ok(content) = Box::pin(send_children(registry, uploader, child, depth + 1)).await? {
            registry.put_manifest(&Digest::of(&content), &child.media_type, content).await?;
        }
    }

    for child in manifest.config.iter().chain(&manifest.layers) {
        let digest = Digest::try_from(child.digest.clone())?;
        if !uploader.has(&digest) {
            return Ok(Err(digest));
        }
        if let Some(content) = uploader.kept(&digest)
            && !registry.has_blob(&digest).await?
        {
            registry.put_blob(&digest, content.len() as u64, chunks_of(content)).await?;
        }
    }
    Ok(Ok(content))
}

/// Fails if a node within reach cannot start the image.
fn report(image: &Placement) -> Result<()> {
    let ready = nodes(image, |state| *state == Ok(Presence::Runnable));
    let mut text = format!("Imported {} as {}. Pods can start it on: {}\n", image.name, image.digest, cell(ready));
    for (label, names) in [
        ("It is not built for the architecture of", nodes(image, |state| *state == Ok(Presence::Stored))),
        ("These nodes are away, and get it when they are back", nodes(image, is_away)),
    ] {
        if !names.is_empty() {
            text += &format!("{label}: {}\n", cell(names));
        }
    }
    output::print(text)?;

    let refusals = image.nodes.iter().filter(|(_, state)| !is_away(state));
    let refusals = refusals.filter_map(|(node, state)| Some(format!("node {node}: {}", state.as_ref().err()?)));
    match Vec::from_iter(refusals).join("; ") {
        all if all.is_empty() => Ok(()),
        all => bail!("{} has not reached all nodes, which keep trying: {all}", image.name),
    }
}

//! Pulls the images that the `.txt` files in `<data-dir>/agent/images` name, one a line.

use std::io;
use std::path::{Path, PathBuf};

use k8s_cri::v1::PodSandboxConfig;

use super::context::Context;
use super::reference::Reference;
use super::{peers, pull};
use skiff_base::health::Fault;
use skiff_base::text;

const BYTES_MAX: u64 = 1 << 20;

static NOT_PULLED: Fault = Fault::warning(
    "ImagesNotPulled",
    "the images of a list cannot be pulled",
    "Check the list, the registry and registries.yaml. The node's log has the error.",
)
.after_secs(300);

/// Pulls the missing images, one at a time. Returns `false` if trying again may help.
pub async fn pull_all(ctx: &Context, dir: &Path) -> bool {
    let mut is_done = true;
    let mut failed = Vec::new();
    for path in lists(dir) {
        let text = read(&path).inspect_err(|error| tracing::error!("cannot read {}: {error}", path.display()));
        let Ok(text) = text else {
            failed.push(path.display().to_string());
            continue;
        };

        for (line, image) in images(&text) {
            if matches!(ctx.cri.image(image).await, Ok(Some(_))) || Box::pin(peers::fetch(ctx, image)).await.is_some() {
                continue;
            }
            tracing::info!(image, "pulling an image of {}", path.display());
            let pulled = pull::pull_giving_way(ctx, image, &[], &PodSandboxConfig::default()).await;
            if let Err(error) = pulled.unwrap_or_else(|shortage| Err(shortage.to_string())) {
                tracing::warn!("{}: line {line}: cannot pull {image}: {error}; retrying", path.display());
                is_done = false;
                failed.push(path.display().to_string());
            }
        }
    }
    NOT_PULLED.set_parts(&failed);
    is_done
}

/// The full names of all listed images.
pub fn names(dir: &Path) -> Vec<String> {
    // `pull_all` reports the lists that cannot be read.
    let texts: Vec<String> = lists(dir).iter().filter_map(|path| read(path).ok()).collect();
    texts.iter().flat_map(|text| images(text)).map(|(_, image)| Reference::parse(image).to_string()).collect()
}

fn lists(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let visible = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let mut paths: Vec<PathBuf> = visible.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end.eq_ignore_ascii_case("txt")) && path.is_file());
    paths.sort();
    paths
}

fn read(path: &Path) -> io::Result<String> {
    if path.metadata()?.len() > BYTES_MAX {
        return Err(io::Error::other(format!("an image list may have {} MiB", BYTES_MAX >> 20)));
    }
    text::read(path)
}

/// The images with their line numbers.
fn images(text: &str) -> Vec<(usize, &str)> {
    let names = text.lines().flat_map(|line| line.split_terminator('\r').chain(line.is_empty().then_some("")));
    let names = names.map(|line| line.split_once('#').map_or(line, |(name, _)| name).trim());
    (1..).zip(names).filter(|(_, name)| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_may_have_comments_and_any_line_ending() {
        let text = "# ours\r\n\r\n a.test/web:1 # why\r\nb.test/db\rc.test/x:2";
        assert_eq!(images(text), [(3, "a.test/web:1"), (4, "b.test/db"), (5, "c.test/x:2")]);

        let dir = tempfile::tempdir().unwrap();
        for file in ["A.TXT", ".hidden.txt", "notes.md"] {
            std::fs::write(dir.path().join(file), "\u{feff}b.test/db\n").unwrap();
        }
        assert_eq!(names(dir.path()), ["b.test/db:latest"]);
    }
}

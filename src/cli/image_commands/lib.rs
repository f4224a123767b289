//! `skiff image`: a client of the cluster's registry, which needs nothing but a kubeconfig.

mod import;
mod progress;
mod registry;
mod uploader;

use anyhow::{Result, bail};

use self::registry::Registry;
use skiff_admin::{output, sizes, table};
use skiff_base::names::shortened;
use skiff_config::image_command::ImageCommand;
use skiff_images::report::Placement;
use skiff_runtime::images::cluster::api::{Presence, Refusal};
use skiff_runtime::images::reference::{self, Reference};

const NAMES_MAX: usize = 5;
/// The list shows `sha256:` and twelve digits.
const DIGEST_CHARS: usize = 19;

pub async fn run(command: ImageCommand) -> Result<()> {
    match command {
        ImageCommand::Import { archive, api } => {
            import::run(&Registry::connect(&api.kubeconfig).await?, &archive).await
        }
        ImageCommand::List(api) => output::print(list(&Registry::connect(&api.kubeconfig).await?.list().await?)),
        ImageCommand::Remove { name, force, api } => {
            if let Some(why) = reference::fault(&name) {
                bail!("{name:?} is no name of an image: {why}");
            }
            let name = Reference::parse(&name);
            Registry::connect(&api.kubeconfig).await?.remove(&name, force).await?;
            output::print(format!("Removed {name}.\n"))
        }
    }
}

fn list(images: &[Placement]) -> String {
    if images.is_empty() {
        return "The cluster has no images. Add one with `skiff image import`.\n".into();
    }
    table::table(
        images,
        &[
            ("IMAGE", |image| image.name.clone()),
            ("DIGEST", |image| image.digest.chars().take(DIGEST_CHARS).collect()),
            ("SIZE", |image| sizes::bytes(image.bytes)),
            ("ARCHITECTURES", |image| image.architectures.join(",")),
            ("ON NODES", |image| cell(nodes(image, is_present))),
            ("MISSING ON", |image| cell(nodes(image, |state| !is_present(state) && !is_away(state)))),
            ("AWAY", |image| cell(nodes(image, is_away))),
            ("USED BY", |image| cell(image.users.iter().map(|user| user.pod.as_str()).collect())),
        ],
    )
}

fn nodes(image: &Placement, is_chosen: impl Fn(&Result<Presence, Refusal>) -> bool) -> Vec<&str> {
    image.nodes.iter().filter(|(_, state)| is_chosen(state)).map(|(node, _)| node.as_str()).collect()
}

fn is_present(state: &Result<Presence, Refusal>) -> bool {
    matches!(state, Ok(Presence::Runnable | Presence::Stored))
}

fn is_away(state: &Result<Presence, Refusal>) -> bool {
    matches!(state, Err(Refusal::Unreachable(_)))
}

fn cell(names: Vec<&str>) -> String {
    if names.is_empty() { "-".into() } else { shortened(names, NAMES_MAX) }
}

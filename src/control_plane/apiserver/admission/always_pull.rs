//! AlwaysPullImages: pods pull their images at every start, so the registry checks their credentials.

use super::Attributes;
use super::plugin::Plugin;
use skiff_object::Status;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};

/// Lists of a pod, with the image and the pull policy of their items.
const IMAGES: &[(&str, &str, &str)] = &[
    ("spec.initContainers", "image", "imagePullPolicy"),
    ("spec.containers", "image", "imagePullPolicy"),
    ("spec.ephemeralContainers", "image", "imagePullPolicy"),
    ("spec.volumes", "image.reference", "image.pullPolicy"),
];

pub struct AlwaysPullImages;

impl Plugin for AlwaysPullImages {
    fn admit(&self, on: &Attributes<'_>, pod: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        if !adds_images(on, pod) {
            return Ok(());
        }
        for (list, image, policy) in IMAGES {
            let items = pod.at_mut(list).and_then(Tree::as_array_mut).into_iter().flatten();
            items.filter(|item| item.has(image)).for_each(|item| _ = item.set(policy, "Always"));
        }
        Ok(())
    }

    /// Rejects policies that a webhook has changed back.
    fn validate(&self, on: &Attributes<'_>, pod: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        let Some(pod) = pod.filter(|pod| adds_images(on, pod)) else { return Ok(()) };
        for (list, image, policy) in IMAGES {
            let mut items = pod.items(list).iter().enumerate();
            if let Some((index, item)) = items.find(|(_, item)| item.has(image) && item.text(policy) != "Always") {
                let mut errors = FieldErrors::default();
                errors.not_supported(format!("{list}[{index}].{policy}"), item.text(policy), &["Always"]);
                return Err(on.forbidden(pod, errors.message()));
            }
        }
        Ok(())
    }
}

/// Other updates are left alone: the pull policy of a pod is immutable.
fn adds_images(on: &Attributes<'_>, pod: &Tree) -> bool {
    on.is("pods") && on.old.is_none_or(|old| images(pod).any(|new| images(old).all(|known| known != new)))
}

fn images(pod: &Tree) -> impl Iterator<Item = &str> {
    IMAGES.iter().flat_map(|(list, image, _)| pod.items(list).iter().map(|item| item.text(image)))
}

//! Generic ephemeral volumes that have lost their directory. Nothing restores them: a new pod gets a new one.

use anyhow::Result;

use super::api::Api;
use skiff_admin::output::print;
use skiff_config::volume::Named;
use skiff_object::kind::{PERSISTENT_VOLUME_CLAIM, POD};

/// Deletes the pod that owns the claim, which would wait for the directory for ever, if a controller replaces it.
pub async fn renew(api: &Api, claim: &Named) -> Result<()> {
    let Some(object) = api.find(&PERSISTENT_VOLUME_CLAIM, claim).await? else { return Ok(()) };
    let Some(owner) = object.meta().controller() else { return Ok(()) };
    let named = Named { namespace: claim.namespace.clone(), name: owner.name.clone() };
    let pod = api.find(&POD, &named).await?;
    let Some(pod) = pod.filter(|pod| pod.meta().uid() == owner.uid) else { return Ok(()) };

    if pod.meta().controller().is_none() {
        return print(format!(
            "{claim}: this ephemeral volume is lost, and the pod {named} waits. Delete the pod and create it again\n"
        ));
    }
    api.delete(&POD, &pod, None).await?;
    print(format!("{claim}: this ephemeral volume is lost; deleted the pod {named}, whose successor gets a new one\n"))
}

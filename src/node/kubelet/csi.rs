//! Registers a plugin as a CSI driver.

use std::path::Path;

use crate::context::Context;
use crate::plugins::{PluginInfo, RegisterError};
use skiff_cri::plugin::{Connection, Empty};
use skiff_volumes::csi::{Registered, TIMEOUT, add};

pub(crate) async fn register(ctx: &Context, socket: &Path, plugin: &PluginInfo) -> Result<(), RegisterError> {
    let is_supported = |version: &String| version.trim_start_matches('v').split('.').next() == Some("1");
    if !plugin.supported_versions.iter().any(is_supported) {
        return Err(RegisterError::Version(plugin.supported_versions.clone(), "1.x"));
    }

    let endpoint = plugin.endpoint_or(socket);
    let info = Connection::open(&endpoint).await?.call("/csi.v1.Node/NodeGetInfo", Empty {}, TIMEOUT).await?;
    let driver = Registered { name: plugin.name.clone(), socket: socket.to_owned(), endpoint, info };
    Ok(add(&ctx.volumes, driver).await?)
}

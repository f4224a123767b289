//! Device plugins: their registration at `device-plugins/kubelet.sock`, their lists of devices, and the calls for a container.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use tonic::Status;

use super::proto::{
    Access, AllocateResponse, Choice, ContainerIds, DeviceIds, DeviceList, PluginOptions, PreferenceRequest,
    RegisterRequest,
};
use super::{Device, Resource, Source};
use crate::context::{Context, ContextRef};
use crate::plugins::{RegisterError, server};
use skiff_cri::plugin::{CallError, Connection, Empty};

const VERSION: &str = "v1beta1";
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A plugin may register a moment before it listens.
const CONNECT_TRIES_MAX: u32 = 50;
const CONNECT_PAUSE: Duration = Duration::from_millis(200);
/// How long the devices of a plugin that has gone count as capacity, as upstream.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(300);
const RESOURCES_MAX: usize = 256;

pub struct Plugin {
    connection: Connection,
    options: PluginOptions,
}

pub(crate) fn dir(ctx: &Context) -> PathBuf {
    ctx.paths.kubelet.join("device-plugins")
}

pub async fn serve(ctx: ContextRef) -> Result<(), String> {
    // Plugins register again when their socket disappears, or when the kubelet's is new.
    for entry in std::fs::read_dir(dir(&ctx)).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
    server::serve(&dir(&ctx), &Registration(&ctx)).await
}

struct Registration<'a>(&'a Context);

impl server::Service for Registration<'_> {
    fn answer<'a>(&'a self, method: &'a str, request: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, Status>> {
        let Self(ctx) = self;
        Box::pin(async move {
            if method != "/v1beta1.Registration/Register" {
                return Err(Status::unimplemented(method));
            }
            let RegisterRequest { version, endpoint, resource_name } = server::decode(request)?;
            let socket = dir(ctx).join(endpoint.trim_start_matches('/'));
            if let Err(error) = register(ctx, &socket, &resource_name, &[version]).await {
                tracing::warn!(resource = resource_name, %error, "cannot register a device plugin");
                return Err(Status::failed_precondition(error.to_string()));
            }
            Ok(Vec::new())
        })
    }
}

/// The plugin replaces an earlier one for the same resource.
pub(crate) async fn register(
    ctx: &Context,
    socket: &Path,
    name: &str,
    versions: &[String],
) -> Result<(), RegisterError> {
    if !versions.iter().any(|version| version == VERSION) {
        return Err(RegisterError::Version(versions.to_vec(), VERSION));
    }
    let refusal = match &*ctx.devices.borrow() {
        _ if !is_extended_resource(name) => Some("expected a name such as example.com/device"),
        all if matches!(all.get(name), Some(Resource { source: Source::Host(_), .. })) => {
            Some("--host-device has that name")
        }
        all if all.len() >= RESOURCES_MAX && !all.contains_key(name) => Some("the node has too many resources"),
        _ => None,
    };
    if let Some(why) = refusal {
        return Err(RegisterError::Resource(name.to_owned(), why));
    }

    let mut tries = 0;
    let connection = loop {
        tries += 1;
        match Connection::open(socket).await {
            Err(_) if tries < CONNECT_TRIES_MAX => tokio::time::sleep(CONNECT_PAUSE).await,
            opened => break opened?,
        }
    };
    let options = connection.call("/v1beta1.DevicePlugin/GetDevicePluginOptions", Empty {}, CALL_TIMEOUT).await?;

    tracing::info!(resource = name, "registered a device plugin");
    let source = Source::Plugin(Arc::new(Plugin { connection, options }));
    ctx.devices.send_modify(|all| {
        let devices = all.remove(name).map(|earlier| earlier.devices).unwrap_or_default();
        all.insert(name.to_owned(), Resource { source, devices });
    });
    Ok(())
}

pub(crate) fn is_extended_resource(name: &str) -> bool {
    let is_reserved = name.contains("kubernetes.io/") || name.starts_with("requests.");
    name.contains('/') && !is_reserved && skiff_object::names::is_qualified_name(name).is_empty()
}

/// Keeps the inventory equal to what the current plugin of each resource reports.
pub async fn follow(ctx: &Context) {
    let mut inventory = ctx.devices.subscribe();
    let mut followed: BTreeMap<String, (Arc<Plugin>, AbortHandle)> = BTreeMap::new();
    let mut watches = FuturesUnordered::new();
    loop {
        for (name, resource) in inventory.borrow_and_update().iter() {
            let Source::Plugin(plugin) = &resource.source else { continue };
            if followed.get(name).is_none_or(|(known, _)| !Arc::ptr_eq(known, plugin)) {
                let (watch, handle) = abortable(watch(ctx, name.clone(), plugin.clone()));
                watches.push(watch);
                followed.insert(name.clone(), (plugin.clone(), handle)).inspect(|(_, earlier)| earlier.abort());
            }
        }
        tokio::select! {
            _ = inventory.changed() => (),
            Some(_) = watches.next() => (),
        }
    }
}

async fn watch(ctx: &Context, name: String, plugin: Arc<Plugin>) {
    let edit = |change: &mut dyn FnMut(&mut Resource)| {
        ctx.devices.send_if_modified(|all| {
            let is_replaced =
                |it: &Resource| matches!(&it.source, Source::Plugin(other) if !Arc::ptr_eq(other, &plugin));
            all.get_mut(&name).filter(|resource| !is_replaced(resource)).map(change).is_some()
        })
    };

    let listing = async {
        let mut lists = plugin.connection.watch::<DeviceList>("/v1beta1.DevicePlugin/ListAndWatch").await?;
        while let Some(DeviceList { devices }) = lists.message().await? {
            let devices = devices.into_iter().map(|it| {
                (it.id, Device { is_healthy: it.health == "Healthy", topology: it.topology, nodes: Vec::new() })
            });
            let mut devices = devices.collect();
            edit(&mut |resource| resource.devices = std::mem::take(&mut devices));
        }
        Ok::<_, CallError>(())
    };
    let error = listing.await.err().map(tracing::field::display);
    tracing::warn!(
        resource = name,
        error,
        "a device plugin has gone; its devices are unhealthy until it registers again"
    );

    edit(&mut |resource| {
        resource.source = Source::Disconnected;
        resource.devices.values_mut().for_each(|device| device.is_healthy = false);
    });
    tokio::time::sleep(FORGOTTEN_AFTER).await;
    edit(&mut |resource| resource.devices.clear());
}

impl Plugin {
    /// What it would choose. It is advice, which may be empty or wrong.
    pub async fn preferred(&self, choice: Choice) -> Result<Vec<String>, CallError> {
        if !self.options.get_preferred_allocation_available {
            return Ok(Vec::new());
        }
        let method = "/v1beta1.DevicePlugin/GetPreferredAllocation";
        let request = PreferenceRequest { containers: vec![choice] };
        let answer: ContainerIds = self.connection.call(method, request, CALL_TIMEOUT).await?;
        Ok(answer.containers.into_iter().flat_map(|container| container.ids).collect())
    }

    /// `None` if it has answered for no container.
    pub async fn allocate(&self, ids: &[String]) -> Result<Option<Access>, CallError> {
        let request = ContainerIds { containers: vec![DeviceIds { ids: ids.to_vec() }] };
        let answer: AllocateResponse =
            self.connection.call("/v1beta1.DevicePlugin/Allocate", request, CALL_TIMEOUT).await?;
        Ok(answer.containers.into_iter().next())
    }

    pub(crate) async fn pre_start(&self, ids: &[String]) -> Result<(), CallError> {
        if self.options.pre_start_required {
            let method = "/v1beta1.DevicePlugin/PreStartContainer";
            self.connection.call::<_, Empty>(method, DeviceIds { ids: ids.to_vec() }, CALL_TIMEOUT).await?;
        }
        Ok(())
    }
}

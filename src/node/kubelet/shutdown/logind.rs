//! Delays a shutdown with an inhibitor lock of systemd-logind, so that pods stop before any service of the machine does.

use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use zbus::message::{Message, Type};
use zbus::{Connection, MatchRule, MessageStream, OwnedFd, Variant};

use super::Shutdown;
use crate::cgroups::systemd::{self, SystemdError};
use skiff_base::error::ErrorChain;

const SERVICE: &str = "org.freedesktop.login1";
const PATH: &str = "/org/freedesktop/login1";
const MANAGER: &str = "org.freedesktop.login1.Manager";
/// Gone after a reboot. Its name sorts after the file of unattended-upgrades, which sets 30 s.
const DROP_IN: &str = "/run/systemd/logind.conf.d/zz-skiff.conf";
/// systemd's default for stopping a service.
const LAST_STAGE_MAX: Duration = Duration::from_secs(90);
/// logind reads its files some time after the signal.
const RELOAD_CHECKS: u32 = 20;
const RELOAD_CHECK_PERIOD: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub enum LogindError {
    #[error(transparent)]
    Connect(#[from] SystemdError),
    #[error("a call of systemd-logind failed")]
    Call(#[from] zbus::Error),
    #[error("the system bus has closed the connection")]
    Closed,
}

/// What has become of the time for which logind delays a shutdown.
#[derive(PartialEq)]
enum Delay {
    Unchanged,
    /// logind has been told to read a longer one.
    Requested,
}

struct Logind {
    bus: Connection,
    signals: MessageStream,
}

/// Returns only with an error.
pub async fn run(shutdown: &Shutdown) -> Result<(), String> {
    match follow(shutdown).await {
        Err(LogindError::Call(error)) if is_missing(&error) => {
            tracing::info!("this machine has no systemd-logind: at a shutdown, pods stop with skiff's service");
            std::future::pending().await
        }
        result => result.map_err(|error| ErrorChain(&error).to_string()),
    }
}

/// Not installed, or masked.
fn is_missing(error: &zbus::Error) -> bool {
    ["ServiceUnknown", "NoSuchUnit", "UnitMasked"].iter().any(|name| systemd::is_called(error, name))
}

async fn follow(shutdown: &Shutdown) -> Result<(), LogindError> {
    let logind = Logind::connect().await?;
    let delay = logind.allow_delay(shutdown.delay()).await?;

    // The lock does not wait for this.
    let bus = logind.bus.clone();
    let confirmation = async {
        if delay == Delay::Requested {
            warn_unless_allowed(&bus, shutdown.delay()).await;
        }
        Ok(())
    };
    tokio::try_join!(hold_lock(logind, shutdown), confirmation).map(drop)
}

async fn hold_lock(mut logind: Logind, shutdown: &Shutdown) -> Result<(), LogindError> {
    loop {
        // logind gives no lock during a shutdown, which may have begun before this process did.
        let mut lock = None;
        if !logind.is_shutting_down().await? {
            shutdown.resume();
            lock = Some(logind.inhibit().await?);
        }
        logind.until_shutting_down(true).await?;

        shutdown.stop_pods().await;
        drop(lock);
        if let Err(error) = logind.until_shutting_down(false).await {
            // logind and the bus stop with the machine. That is a failure only if this process is still there later.
            tokio::time::sleep(LAST_STAGE_MAX).await;
            return Err(error);
        }
    }
}

impl Logind {
    async fn connect() -> Result<Self, LogindError> {
        let bus = systemd::connect().await?;
        let rule =
            MatchRule::builder().msg_type(Type::Signal).interface(MANAGER).member("PrepareForShutdown").build()?;
        let signals = MessageStream::for_match_rule(rule, &bus, None).await?;
        Ok(Self { bus, signals })
    }

    async fn inhibit(&self) -> Result<OwnedFd, LogindError> {
        let arguments = ("shutdown", "skiff", "Stopping the pods of this node", "delay");
        let reply = self.bus.call_method(Some(SERVICE), PATH, Some(MANAGER), "Inhibit", &arguments).await?;
        Ok(reply.body().deserialize()?)
    }

    /// Any user of the machine can send a signal, so it is only a reason to ask logind.
    async fn until_shutting_down(&mut self, wanted: bool) -> Result<(), LogindError> {
        while self.is_shutting_down().await? != wanted {
            self.signals.next().await.ok_or(LogindError::Closed)??;
        }
        Ok(())
    }

    async fn is_shutting_down(&self) -> Result<bool, LogindError> {
        let reply = property(&self.bus, "PreparingForShutdown").await?;
        Ok(matches!(reply.body().deserialize()?, Variant::Bool(true)))
    }

    /// logind waits for 5 s by default. What it does not wait for is done when skiff's service stops.
    async fn allow_delay(&self, delay: Duration) -> Result<Delay, LogindError> {
        // A skiff that was started by hand leaves the machine's configuration alone.
        if waits_for(&self.bus, delay).await? || std::env::var_os("NOTIFY_SOCKET").is_none() {
            return Ok(Delay::Unchanged);
        }

        let text = format!("# Written by skiff.\n[Login]\nInhibitDelayMaxSec={}\n", delay.as_secs());
        let dir = Path::new(DROP_IN).with_file_name("");
        if let Err(error) = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(DROP_IN, text)) {
            tracing::warn!(%error, "cannot write {DROP_IN}: set InhibitDelayMaxSec={} in logind.conf", delay.as_secs());
            return Ok(Delay::Unchanged);
        }
        systemd::reload("systemd-logind.service").await?;
        Ok(Delay::Requested)
    }
}

/// A later file may override the drop-in, and Debian's SELinux policy does not let logind read it.
async fn warn_unless_allowed(bus: &Connection, delay: Duration) {
    for _ in 0..RELOAD_CHECKS {
        // The calls for the lock report a failure of the bus.
        if waits_for(bus, delay).await.unwrap_or(true) {
            return;
        }
        tokio::time::sleep(RELOAD_CHECK_PERIOD).await;
    }

    tracing::warn!(
        "systemd-logind ignores {DROP_IN}, so other services may stop before the pods at a shutdown: set \
         InhibitDelayMaxSec={} in the last file of /etc/systemd/logind.conf.d, and reboot",
        delay.as_secs()
    );
}

async fn waits_for(bus: &Connection, delay: Duration) -> Result<bool, LogindError> {
    let reply = property(bus, "InhibitDelayMaxUSec").await?;
    Ok(matches!(reply.body().deserialize()?, Variant::U64(micros) if Duration::from_micros(micros) >= delay))
}

async fn property(bus: &Connection, name: &str) -> zbus::Result<Message> {
    let interface = Some("org.freedesktop.DBus.Properties");
    bus.call_method(Some(SERVICE), PATH, interface, "Get", &(MANAGER, name)).await
}

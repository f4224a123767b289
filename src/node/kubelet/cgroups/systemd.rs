//! Slice units, managed over systemd's D-Bus API.
//!
//! systemd overwrites cgroup files with the properties of the unit, so limits are set as properties too.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use zbus::{Connection, Variant, connection};

use super::amounts::{PERIOD_US, ResourceConfig};
use skiff_runtime::cgroup_driver::SYSTEM_BUS;

/// The system bus. On systemd's private socket, replies have a sender name that zbus rejects.
const SERVICE: &str = "org.freedesktop.systemd1";
const CALL_LIMIT: Duration = Duration::from_secs(10);

type Property = (&'static str, Variant<'static>);

#[derive(Debug, thiserror::Error)]
pub enum SystemdError {
    #[error("cannot connect to systemd at {SYSTEM_BUS}: install dbus, or set --cgroup-driver cgroupfs")]
    Connect(#[source] std::io::Error),
    #[error("systemd call {method} failed for {unit}")]
    Call { method: &'static str, unit: String, source: zbus::Error },
    #[error("systemd does not answer")]
    Timeout,
}

/// Starts `slice` if it is not active, and sets its limits.
pub async fn apply(slice: &str, config: &ResourceConfig) -> Result<(), SystemdError> {
    in_time(async {
        let bus = connect().await?;
        let auxiliary: Vec<(&str, Vec<Property>)> = Vec::new();
        let started = call(&bus, "StartTransientUnit", slice, &(slice, "replace", accounting(slice), auxiliary)).await;
        match started {
            Err(SystemdError::Call { source, .. }) if is_called(&source, "UnitExists") => (),
            other => other?,
        }
        call(&bus, "SetUnitProperties", slice, &(slice, true, properties(config))).await
    })
    .await
}

/// Stops a transient slice.
pub async fn stop(slice: &str) -> Result<(), SystemdError> {
    in_time(async {
        match call(&connect().await?, "StopUnit", slice, &(slice, "replace")).await {
            Err(SystemdError::Call { source, .. }) if is_called(&source, "NoSuchUnit") => Ok(()),
            other => other,
        }
    })
    .await
}

/// Sends SIGHUP to a service, which not every version of systemd can reload otherwise.
pub async fn reload(service: &str) -> Result<(), SystemdError> {
    in_time(async { call(&connect().await?, "KillUnit", service, &(service, "main", nix::libc::SIGHUP)).await }).await
}

async fn in_time(work: impl Future<Output = Result<(), SystemdError>>) -> Result<(), SystemdError> {
    tokio::time::timeout(CALL_LIMIT, work).await.unwrap_or(Err(SystemdError::Timeout))
}

/// Connects to the system bus: once for each operation, so that a restart of the bus needs no handling.
pub async fn connect() -> Result<Connection, SystemdError> {
    let stream = UnixStream::connect(SYSTEM_BUS).map_err(SystemdError::Connect)?;
    let connection = connection::Builder::unix_stream(stream).build().await;
    connection.map_err(|error| SystemdError::Connect(std::io::Error::other(error)))
}

async fn call<B>(bus: &Connection, method: &'static str, unit: &str, body: &B) -> Result<(), SystemdError>
where
    B: serde::Serialize + zbus::DynamicType,
{
    let interface = Some("org.freedesktop.systemd1.Manager");
    let answer = bus.call_method(Some(SERVICE), "/org/freedesktop/systemd1", interface, method, body).await;
    answer.map(drop).map_err(|source| SystemdError::Call { method, unit: unit.to_owned(), source })
}

/// Whether the answer is an error such as `org.freedesktop.systemd1.<name>`.
pub fn is_called(error: &zbus::Error, name: &str) -> bool {
    matches!(error, zbus::Error::MethodError(full, ..) if full.as_str().rsplit('.').next() == Some(name))
}

/// Properties of a new slice.
fn accounting(slice: &str) -> Vec<Property> {
    let names = ["CPUAccounting", "MemoryAccounting", "TasksAccounting", "IOAccounting"];
    let mut properties: Vec<Property> = names.map(|name| (name, true.into())).into();
    properties.push(("DefaultDependencies", false.into()));
    properties.push(("Description", format!("Kubernetes pods ({slice})").into()));
    properties
}

fn properties(config: &ResourceConfig) -> Vec<Property> {
    let limit = |amount: Option<i64>| amount.map_or(u64::MAX, |amount| amount as u64);
    // CPU microseconds per second.
    let quota = config.cpu_quota_us.map(|quota| quota * 1_000_000 / PERIOD_US);
    let mut properties: Vec<Property> = vec![
        ("CPUQuotaPeriodUSec", (PERIOD_US as u64).into()),
        ("CPUQuotaPerSecUSec", limit(quota).into()),
        ("MemoryMax", limit(config.memory_bytes).into()),
        ("TasksMax", limit(config.pids).into()),
    ];
    if let Some(shares) = config.cpu_shares {
        properties.push(("CPUWeight", (super::hierarchy::cpu_weight(shares) as u64).into()));
    }
    properties
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_written_as_properties() {
        let config = ResourceConfig { cpu_shares: Some(1024), cpu_quota_us: Some(50_000), ..ResourceConfig::default() };
        let shown: Vec<String> = properties(&config).iter().map(|(name, value)| format!("{name}={value:?}")).collect();
        assert_eq!(
            shown,
            [
                "CPUQuotaPeriodUSec=U64(100000)",
                "CPUQuotaPerSecUSec=U64(500000)",
                "MemoryMax=U64(18446744073709551615)",
                "TasksMax=U64(18446744073709551615)",
                "CPUWeight=U64(39)",
            ]
        );
    }
}

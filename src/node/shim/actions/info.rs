//! `-info`: the features of the OCI runtime. CRI offers user namespaces and recursive read-only mounts by them.

use std::process::Command;

use containerd_shim_protos::protobuf::MessageField;
use containerd_shim_protos::protobuf::well_known_types::any::Any;
use containerd_shim_protos::types::introspection::{RuntimeInfo, RuntimeVersion};
use serde::de::IgnoredAny;

use crate::bundle::{OPTIONS_PACKAGE, RuntimeOptions};
use crate::error::{Doing, Result};
use crate::wire;

const FEATURES_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/features/Features";

pub fn info(input: &[u8]) -> Result<Vec<u8>> {
    let packed: Any = wire::decode(input)?;
    let options = RuntimeOptions::of(&wire::unpack(OPTIONS_PACKAGE, &packed)?);
    let program = options.program();
    let output = Command::new(program).arg("features").output().doing(format_args!("run {program}"))?;

    // Older runtimes do not have the command.
    let has_features = output.status.success() && serde_json::from_slice::<IgnoredAny>(&output.stdout).is_ok();
    let features = has_features.then(|| Any { type_url: FEATURES_TYPE.into(), value: output.stdout, ..Any::new() });
    Ok(wire::encode(&RuntimeInfo {
        name: crate::RUNTIME_TYPE.into(),
        version: MessageField::some(RuntimeVersion { version: crate::VERSION.into(), ..Default::default() }),
        options: (!input.is_empty()).then_some(packed).into(),
        features: features.into(),
        ..Default::default()
    }))
}

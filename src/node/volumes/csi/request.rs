//! Builds what a driver is told about a volume.

use super::CsiError;
use super::proto::{AccessMode, Capabilities, Capability, Enumerated, Map, MountVolume, VolumeCapability};
use crate::context::Context;
use crate::wanted::Wanted;
use crate::{fs_group, tokens};
use skiff_cri::plugin::Empty;
use skiff_object::Status;
use skiff_object::tree::json;
use skiff_object::view::CsiDriverSpec;
use skiff_pod::spec::NodePod;
use skiff_pod::spec::volume::CsiSource;

const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// A volume of a pod, and what its driver is like.
pub struct Request<'a> {
    pub pod: &'a NodePod,
    pub wanted: &'a Wanted,
    pub source: &'a CsiSource,
    /// `None` without a CSIDriver object.
    pub spec: Option<CsiDriverSpec>,
    pub capabilities: Capabilities,
}

impl Request<'_> {
    pub(crate) fn is_inline(&self) -> bool {
        self.wanted.claim.is_none()
    }

    /// Inline volumes take their parameters from whoever creates a pod, so a driver has to allow them.
    pub(crate) fn check_lifecycle_mode(&self) -> Result<(), CsiError> {
        let mode = if self.is_inline() { "Ephemeral" } else { "Persistent" };
        let is_allowed = match &self.spec {
            Some(spec) => spec.volume_lifecycle_modes.iter().any(|allowed| allowed == mode),
            None => !self.is_inline(),
        };
        if is_allowed { Ok(()) } else { Err(CsiError::LifecycleMode { driver: self.source.driver.clone(), mode }) }
    }

    pub(crate) fn needs_attachment(&self) -> bool {
        !self.is_inline() && self.spec.as_ref().is_none_or(|spec| spec.attach_required != Some(false))
    }

    pub(crate) fn needs_staging(&self) -> bool {
        !self.is_inline() && self.capabilities.has(Capability::StageUnstage)
    }

    pub(crate) fn needs_republishing(&self) -> bool {
        self.spec.as_ref().is_some_and(|spec| spec.requires_republish)
    }

    pub(crate) fn can_expand(&self) -> bool {
        !self.is_inline() && self.capabilities.has(Capability::Expand)
    }

    /// Whether the kubelet applies `fsGroup`, as opposed to the driver or nobody.
    pub(crate) fn needs_ownership(&self) -> bool {
        let is_exclusive = |mode: &String| mode.starts_with("ReadWriteOnce");
        let by_policy = match self.spec.as_ref().map(|spec| spec.fs_group_policy.as_str()) {
            Some("None") => false,
            Some("File") => true,
            _ => {
                !self.source.fs_type.is_empty()
                    && (self.is_inline() || self.wanted.access_modes.iter().any(is_exclusive))
            }
        };
        by_policy && !self.wanted.is_block && !self.capabilities.has(Capability::MountGroup)
    }

    pub(crate) fn capability(&self) -> VolumeCapability {
        let has_writers = self.capabilities.has(Capability::SingleNodeMultiWriter);
        let mode = match self.wanted.access_modes.first().map(String::as_str) {
            Some("ReadOnlyMany") => AccessMode::MultiNodeReaderOnly,
            Some("ReadWriteMany") => AccessMode::MultiNodeMultiWriter,
            _ if !has_writers => AccessMode::SingleNodeWriter,
            Some("ReadWriteOncePod") => AccessMode::SingleNodeSingleWriter,
            _ => AccessMode::SingleNodeMultiWriter,
        };

        let group = fs_group(self.pod).filter(|_| self.capabilities.has(Capability::MountGroup));
        let mount = MountVolume {
            fs_type: self.source.fs_type.clone(),
            mount_flags: self.wanted.mount_options.clone(),
            volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
        };
        VolumeCapability {
            block: self.wanted.is_block.then_some(Empty {}),
            mount: (!self.wanted.is_block).then_some(mount),
            access_mode: Some(Enumerated { value: mode as i32 }),
        }
    }

    /// The attributes and the secrets for publishing.
    pub(crate) async fn publish_parameters(&self, ctx: &Context) -> Result<(Map, Map), Status> {
        let pod = self.pod;
        let mut attributes = self.source.volume_attributes.clone();
        let mut secrets = self.wanted.secret(ctx, pod, self.source.node_publish_secret_ref.as_ref()).await?;
        let Some(spec) = &self.spec else { return Ok((attributes, secrets)) };

        // After the user's attributes, which must not pass for these.
        if spec.pod_info_on_mount {
            let facts = [
                ("pod.name", pod.name()),
                ("pod.namespace", pod.namespace()),
                ("pod.uid", pod.uid()),
                ("serviceAccount.name", &pod.spec.service_account_name),
                ("ephemeral", if self.is_inline() { "true" } else { "false" }),
            ];
            attributes.extend(facts.map(|(name, value)| (format!("csi.storage.k8s.io/{name}"), value.to_owned())));
        }

        let mut by_audience = json!({});
        for wanted in &spec.token_requests {
            let status = tokens::issue(ctx, pod, &wanted.audience, wanted.expiration_seconds).await?;
            by_audience[wanted.audience.as_str()] = status;
        }
        if !spec.token_requests.is_empty() {
            let place = if spec.service_account_token_in_secrets { &mut secrets } else { &mut attributes };
            place.insert(TOKENS.into(), by_audience.to_string());
        }
        Ok((attributes, secrets))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::csi::proto::ServiceCapability;
    use crate::wanted::Source;

    /// Calls `look` for a claim's volume with the file system ext4.
    fn with<T>(mode: &str, policy: &str, capabilities: &[Capability], look: fn(&Request) -> T) -> T {
        let source = CsiSource { fs_type: "ext4".into(), ..CsiSource::default() };
        let wanted = Wanted {
            claim: Some("c".into()),
            access_modes: vec![mode.into()],
            ..Wanted::inline("v", Source::Csi(source.clone()), false)
        };
        let rpcs = capabilities.iter().map(|one| ServiceCapability { rpc: Some(Enumerated { value: *one as i32 }) });
        look(&Request {
            pod: &NodePod::default(),
            wanted: &wanted,
            source: &source,
            spec: Some(CsiDriverSpec { fs_group_policy: policy.into(), ..CsiDriverSpec::default() }),
            capabilities: Capabilities { capabilities: rpcs.collect() },
        })
    }

    #[test]
    fn the_policy_of_the_driver_decides_about_ownership() {
        for (mode, policy, capabilities, expected) in [
            ("ReadWriteOnce", "ReadWriteOnceWithFSType", &[][..], true),
            ("ReadWriteMany", "ReadWriteOnceWithFSType", &[], false),
            ("ReadWriteMany", "File", &[], true),
            ("ReadWriteOnce", "None", &[], false),
            ("ReadWriteOnce", "File", &[Capability::MountGroup], false),
        ] {
            assert_eq!(with(mode, policy, capabilities, |it| it.needs_ownership()), expected, "{mode} {policy}");
        }
    }

    #[test]
    fn a_driver_gets_only_the_access_modes_that_it_knows() {
        let mode = |mode, capabilities| with(mode, "", capabilities, |it| it.capability().access_mode.unwrap().value);
        assert_eq!(mode("ReadWriteOncePod", &[]), AccessMode::SingleNodeWriter as i32);
        let knows = &[Capability::SingleNodeMultiWriter];
        assert_eq!(mode("ReadWriteOncePod", knows), AccessMode::SingleNodeSingleWriter as i32);
        assert_eq!(mode("ReadWriteOnce", knows), AccessMode::SingleNodeMultiWriter as i32);
    }

    #[test]
    fn only_a_writer_with_a_capable_driver_expands_a_volume() {
        use crate::csi::expand::obstacle;

        let of_reader = |request: &Request| {
            let wanted = Wanted { read_only: true, ..request.wanted.clone() };
            obstacle(&Request { wanted: &wanted, spec: None, capabilities: request.capabilities.clone(), ..*request })
        };
        assert_eq!(with("ReadWriteOnce", "", &[Capability::Expand], obstacle), None);
        assert!(with("ReadWriteOnce", "", &[], obstacle).unwrap().contains("EXPAND_VOLUME"));
        assert!(with("ReadWriteOnce", "", &[Capability::Expand], of_reader).unwrap().contains("read-only"));
    }
}

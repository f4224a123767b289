//! The descriptions of API types and fields, as `build.rs` extracts and packs them.

pub static PACKED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptions.deflate"));
/// Length of [`PACKED`]. It tells builds with different descriptions apart.
pub const LEN: &str = env!("SKIFF_DESCRIPTIONS_LEN");

#[cfg(test)]
mod tests {
    #[test]
    fn descriptions_are_of_the_served_version() {
        assert_eq!(env!("SKIFF_DESCRIPTIONS_MINOR"), skiff_base::kubernetes_minor!().to_string());
    }
}

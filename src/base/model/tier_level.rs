//! Whether a replica is configured to have a tier.

/// The meaning of `tieredStorageLevel`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TierLevel {
    Unset,
    Disabled,
    Enabled,
}

impl TierLevel {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let is_one_of = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(text.trim()));
        match text.trim() {
            "" => Ok(Self::Unset),
            _ if is_one_of(&["DISABLE", "0"]) => Ok(Self::Disabled),
            _ if is_one_of(&["NOT_IN_DISK", "NOT_IN_MEM", "FORCE", "1", "2", "3"]) => Ok(Self::Enabled),
            _ => Err("expected DISABLE, NOT_IN_DISK, NOT_IN_MEM or FORCE"),
        }
    }
}

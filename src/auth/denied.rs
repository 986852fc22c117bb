//! Why a request is rejected. The remarks are Apache RocketMQ's, because applications and runbooks match on them.

use std::fmt;

/// The longest remark, in characters. An unauthenticated client chooses the names in it.
const REMARK_MAX: usize = 1024;

/// A failed authentication or authorization.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{remark}")]
pub struct Denied {
    remark: String,
    is_v1: bool,
    is_by_stored_user: bool,
}

impl Denied {
    /// Creates a denial for a rule that Apache RocketMQ does not have.
    pub fn new(remark: fmt::Arguments<'_>) -> Self {
        Self::v2(remark)
    }

    pub(super) fn v2(remark: fmt::Arguments<'_>) -> Self {
        Self { remark: printable(&remark.to_string()), is_v1: false, is_by_stored_user: false }
    }

    pub(super) fn by_stored_user(remark: fmt::Arguments<'_>) -> Self {
        Self { is_by_stored_user: true, ..Self::v2(remark) }
    }

    pub(super) fn v1(remark: fmt::Arguments<'_>) -> Self {
        Self { is_v1: true, ..Self::v2(remark) }
    }

    /// Returns whether ACL 1.0 rejected the request. Its clients expect `SYSTEM_ERROR` instead of `NO_PERMISSION`.
    pub fn is_v1(&self) -> bool {
        self.is_v1
    }

    /// Returns whether a newer user table could have allowed the request.
    #[doc(hidden)]
    pub fn is_by_stored_user(&self) -> bool {
        self.is_by_stored_user
    }
}

fn printable(text: &str) -> String {
    text.chars()
        .take(REMARK_MAX)
        .map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c })
        .collect()
}

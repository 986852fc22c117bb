//! What a change may do only with the operator's consent, and what it may never do.

use anyhow::Result;
use serde::Serialize;

/// The risks that an error lists.
const LISTED_MAX: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Danger {
    /// Newer messages of a key can overtake older ones.
    Reorder,
    /// Unread messages are hidden or deleted.
    Loss,
    /// The operator's own user loses its rights.
    LockOut,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Risk {
    pub(crate) danger: Danger,
    /// Continues "the change", such as "deletes 7 unread messages of topic T".
    pub(crate) effect: String,
    /// The operator may not read what would show the effect.
    #[serde(skip)]
    pub(super) is_denied: bool,
}

impl Risk {
    pub(super) fn new(danger: Danger, effect: String) -> Self {
        Self { danger, effect, is_denied: false }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Invalid {
    #[error("{0}")]
    Value(String),
    /// The change contradicts the state of the cluster.
    #[error("{0}; nothing was changed")]
    Conflict(String),
    /// The operator has not accepted these dangers.
    #[error("nothing was changed, because the change {effects}")]
    Risky { dangers: Vec<Danger>, effects: String, is_denied: bool },
}

pub(super) fn check(risks: &[Risk], accepted: &[Danger]) -> Result<()> {
    let open = Vec::from_iter(risks.iter().filter(|risk| !accepted.contains(&risk.danger)));
    if open.is_empty() {
        return Ok(());
    }
    let mut dangers = Vec::from_iter(open.iter().map(|risk| risk.danger));
    dangers.sort_unstable();
    dangers.dedup();
    let mut effects = Vec::from_iter(open.iter().take(LISTED_MAX).map(|risk| risk.effect.clone()));
    if open.len() > LISTED_MAX {
        effects.push(format!("has {} more such effects", open.len() - LISTED_MAX));
    }
    Err(Invalid::Risky {
        dangers,
        effects: effects.join(", and "),
        is_denied: open.iter().any(|risk| risk.is_denied),
    }
    .into())
}

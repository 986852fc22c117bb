//! A broker's role in its group.

use quorate_base::model::Term;

/// What this broker is in its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// Takes writes, in this term: everything before it is applied.
    Leader(Term),
    /// Serves reads, and hands writes on.
    Follower {
        /// The newest term that it knows.
        term: Term,
        /// Where clients reach the leader, `host:port`, if there is one that is known.
        leader: Option<String>,
    },
}

impl Role {
    /// Returns the newest term that the broker knows.
    pub fn term(&self) -> Term {
        match self {
            Self::Leader(term) | Self::Follower { term, .. } => *term,
        }
    }

    /// Returns whether the broker takes writes.
    pub fn is_leader(&self) -> bool {
        matches!(self, Self::Leader(_))
    }
}

//! The errors of reads.

/// Why the tier cannot be read. Neither case means that the messages have expired.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Unreachable(String),
    /// One object is missing or corrupt. Others may be readable.
    #[error("{0}")]
    Damaged(String),
}

//! The limits of an expression, and its errors.

/// Longest expression in bytes.
pub(crate) const LENGTH_MAX: usize = 64 << 10;
/// Deepest nesting, of parentheses or of signs and NOTs.
pub(crate) const DEPTH_MAX: usize = 200;

/// Why an expression is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SqlError {
    /// Something is wrong at a character, counted from 1.
    #[error("at character {at}: {reason}")]
    At {
        /// Where.
        at: usize,
        /// What, and what would be right.
        reason: String,
    },
    /// More than 64 KiB.
    #[error("the expression is {0} bytes; the limit is {LENGTH_MAX}")]
    Length(usize),
}

//! A callback with which the transport reads a part of the replica's state.

use std::fmt;
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct Query<T>(pub(super) Arc<dyn Fn() -> T + Send + Sync>);

impl<T> fmt::Debug for Query<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Query")
    }
}

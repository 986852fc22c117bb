//! The result of an operation that completes either at once or later.

use std::pin::Pin;

use super::error::Error;

/// An adapter can take its client's next request as soon as it has an outcome, because the order of appends is fixed by then.
pub(crate) enum Outcome<T> {
    Ready(T),
    Pending(Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>),
}

impl<T: Send + 'static> Outcome<T> {
    pub(crate) fn pending(result: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self {
        Self::Pending(Box::pin(result))
    }

    /// Converts the result. A pending outcome is boxed a second time.
    pub(crate) fn map<U: Send + 'static>(self, convert: impl FnOnce(T) -> U + Send + 'static) -> Outcome<U> {
        match self {
            Self::Ready(result) => Outcome::Ready(convert(result)),
            Self::Pending(result) => Outcome::pending(async move { result.await.map(convert) }),
        }
    }

    /// Waits for the result.
    pub(crate) async fn settled(self) -> Result<T, Error> {
        match self {
            Self::Ready(result) => Ok(result),
            Self::Pending(result) => result.await,
        }
    }
}

impl<T> From<T> for Outcome<T> {
    fn from(result: T) -> Self {
        Self::Ready(result)
    }
}

//! TLS for any TCP connection: an [`Acceptor`] for servers, a [`Connector`] for clients, and one [`Stream`] type
//! for plaintext and TLS. The settings are `config::TlsConfig`.

mod acceptor;
mod backoff;
mod blocking;
mod certificate;
mod connector;
mod expiry;
mod files;
mod pem;
mod provider;
mod reload;
mod stream;
#[cfg(test)]
mod tests;
mod trust;

pub use acceptor::Acceptor;
pub use blocking::Blocking;
pub use certificate::Authority;
pub use connector::Connector;
pub(crate) use connector::rejection;
pub(crate) use expiry::Validity;
pub use expiry::validities;
pub use reload::Reloads;
pub(crate) use stream::ReadHalf;
pub use stream::Stream;

/// A certificate, key or setting that cannot be used. The text names the file or key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

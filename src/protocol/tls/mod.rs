//! TLS for any TCP connection: an [`Acceptor`] for servers, a [`Connector`] for clients, and one [`Stream`] type
//! for plaintext and TLS. The settings are `config::TlsConfig`.

mod acceptor;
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

pub(crate) use acceptor::Acceptor;
pub(crate) use blocking::Blocking;
pub(crate) use certificate::Authority;
pub(crate) use connector::{Connector, rejection};
pub(crate) use expiry::{Validity, validities};
pub(crate) use stream::{ReadHalf, Stream};

/// A certificate, key or setting that cannot be used. The text names the file or key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Error(String);

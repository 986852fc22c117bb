//! Protected mode, authentication, authorization, TLS, and isolation between users.

pub(crate) mod access;
mod isolation;
mod protected;
pub(crate) mod tls;
pub(crate) mod users;

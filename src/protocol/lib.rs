//! Connections and what they carry: TLS, HTTP and the remoting protocol.

pub mod http;
pub mod net;
pub mod remoting;
pub mod tls;

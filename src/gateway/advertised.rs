//! The gateway's addresses as clients see them: in routes, and in the offset message ids that clients connect to.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_base::message::{OffsetMessageId, records, set_store_host};
use quorate_protocol::net;
use quorate_protocol::remoting::{Command, RequestCode, ResponseCode};

const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// How clients reach the gateway.
#[derive(Debug, Clone, Default)]
pub(super) struct Advertised {
    /// `None`: the address to which the client connected.
    pub(super) host: Option<String>,
    /// What `host` first resolved to.
    pub(super) ip: Arc<OnceLock<IpAddr>>,
    /// What NAT adds to each port, modulo 65536.
    pub(super) port_shift: u16,
}

impl Advertised {
    /// Resolves the host, preferring IPv4.
    pub(super) async fn look_up(&self) {
        let Some(host) = &self.host else { return };
        let found = net::resolve(&net::join(host, 0)).await.into_iter().flatten();
        if let Some(ip) = found.map(|address| address.ip()).min_by_key(IpAddr::is_ipv6) {
            self.ip.get_or_init(|| ip);
        }
    }

    /// Returns when the host has resolved. A name that only clients know never does.
    pub(super) async fn keep_looking_up(self) {
        while self.ip.get().is_none() {
            tokio::time::sleep(LOOKUP_INTERVAL).await;
            self.look_up().await;
        }
    }

    /// Returns the address of one of the gateway's ports for a client that connected to `local`.
    pub(super) fn address(&self, local: IpAddr, port: u16) -> String {
        let port = port.wrapping_add(self.port_shift);
        match &self.host {
            Some(host) => format!("{host}:{port}"),
            None => SocketAddr::new(local.to_canonical(), port).to_string(),
        }
    }

    /// Like [`Advertised::address`]; `None` if the host has no known IP address.
    pub(super) fn socket_address(&self, local: IpAddr, port: u16) -> Option<SocketAddr> {
        let ip = if self.host.is_some() { *self.ip.get()? } else { local.to_canonical() };
        Some(SocketAddr::new(ip, port.wrapping_add(self.port_shift)))
    }
}

/// Puts `host` in place of the broker's address in the result of a send or a message lookup, so that lookups by offset message id
/// pass through the gateway and survive a failover. Returns whether it has changed the response.
///
/// An address of the other IP version stays, because it would change the length of ids and records.
pub(super) fn replace_store_host(code: RequestCode, response: &mut Command, host: SocketAddr) -> bool {
    match code {
        RequestCode::SendMessage | RequestCode::SendMessageV2 | RequestCode::SendBatchMessage => {
            let Some(ids) = response.ext_fields.get("msgId") else { return false };
            let replace = |text| {
                let id = OffsetMessageId::parse(text).filter(|id| id.host.is_ipv4() == host.is_ipv4())?;
                Some(OffsetMessageId { host, ..id }.to_string())
            };
            let Some(ids) = ids.split(',').map(replace).collect::<Option<Vec<_>>>() else { return false };
            response.ext_fields.set("msgId", &ids.join(","));
            true
        }
        RequestCode::ViewMessageById | RequestCode::QueryMessage
            if response.response_code() == Some(ResponseCode::Success) =>
        {
            let original = response.body.to_bytes();
            let (mut body, mut at) = (original.to_vec(), 0);
            for record in records(&original).map_while(Result::ok) {
                set_store_host(&mut body[at..], host);
                at += record.total_size;
            }
            response.body = body.into();
            true
        }
        _ => false,
    }
}

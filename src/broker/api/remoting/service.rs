//! Receives requests from the remoting server, and checks the limits that all of them share.

use std::sync::Arc;

use quorate_base::env::spawn;
use quorate_base::model::CLIENTS_COME;
use quorate_protocol::remoting::{Answer, Command, Connection, RequestCode, Service};
use quorate_requests::{Kind, Row};

use super::dispatch::dispatch;
use super::limits::check_request;
use super::quotas::paced;
use super::response::not_supported;
use crate::clients::rebalance;
use crate::cluster::forward::forwarded_in;
use crate::error::Error;
use crate::state::Broker;

/// The remoting service of a broker, on one of its two ports.
pub(crate) struct BrokerService {
    pub(crate) broker: Arc<Broker>,
    pub(crate) port: Port,
}

/// The port that received a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// `listenPort`, for all requests.
    Main,
    /// `listenPort` - 2, the VIP channel. It rejects pulls, so that they never delay a send.
    Fast,
}

impl Service for BrokerService {
    async fn call(&self, connection: &Connection, request: Command) -> Answer {
        let (broker, served) = (&self.broker, quorate_requests::served(&request));
        let row = served.map(|served| served.row);
        if self.port == Port::Fast && row.is_some_and(|row| row.kind == Kind::Pull) {
            return Answer::Now(Error::UnknownRequest(request.code).into());
        }
        if let Err(exceeded) = check_request(&request, row) {
            return Answer::Now(Error::from(exceeded).into());
        }
        let timer = broker.stats.requests.start(&request, row.is_some_and(Row::is_long_poll));
        let Some(served) = served else {
            return timer.until(Answer::Now(not_served(broker, &request).into()));
        };
        let is_paced = broker.context.throttle.has_quotas()
            && served.row.is_produced()
            && forwarded_in(&request).is_none();
        let answer = timer.until(dispatch(broker, connection, served, request).await);
        if is_paced { paced(answer, connection) } else { answer }
    }

    fn remedy_for_grpc_client(&self) -> String {
        match self.broker.context.config().grpc_port() {
            Some(port) => format!("set its endpoint to port {port}"),
            None => {
                "restart this broker with --enable-proxy, and set the client's endpoint to port 8081".into()
            }
        }
    }

    fn closed(&self, connection: &Connection) {
        self.broker.offsets.cursors.closed(connection.id());
        for changed in self.broker.clients.closed(connection.id()) {
            rebalance::notify(&self.broker.context, &self.broker.clients, &changed);
        }
        if self.broker.clients.is_reconnecting(connection.id()) {
            let (broker, id) = (Arc::downgrade(&self.broker), connection.id());
            spawn(async move {
                tokio::time::sleep(CLIENTS_COME).await;
                let Some(broker) = broker.upgrade() else { return };
                for changed in broker.clients.end_reconnect(id) {
                    rebalance::notify(&broker.context, &broker.clients, &changed);
                }
            });
        }
    }
}

fn not_served(broker: &Broker, request: &Command) -> Error {
    match request.request_code() {
        // Clients and tools send one of these first, so they reveal a broker address in `-n`.
        Some(RequestCode::GetBrokerClusterInfo | RequestCode::GetRouteinfoByTopic) => {
            Error::NotNameServer(broker.context.address)
        }
        Some(code) => not_supported(code),
        None => Error::UnknownRequest(request.code),
    }
}

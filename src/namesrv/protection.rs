//! Protected mode of a name server, for the requests that no user has signed.

use std::net::IpAddr;

use quorate_base::model::limits;
use quorate_config::Networks;
use quorate_protocol::net::{Trust, protected_mode_error};
use quorate_protocol::remoting::body::Claimant;
use quorate_protocol::remoting::header::{PutKvConfigRequestHeader, SECURED, STORE_KEY};
use quorate_protocol::remoting::{Command, Connection, RequestCode};

use super::Namesrv;
use super::access::{Kind, kind};
use super::kv::ORDER_TOPICS;
use super::refusal::Refusal;
use super::routes::Sender;

impl Namesrv {
    /// Fails unless a request is open, comes from a trusted address, or is that of a broker which may enroll.
    pub(super) async fn check_protection(
        &self,
        connection: &Connection,
        request: &Command,
    ) -> Result<(), Refusal> {
        let Some(code) =
            request.request_code().filter(|code| !matches!(kind(*code), Kind::Read | Kind::Unserved))
        else {
            return Ok(());
        };
        let Some(stranger) = self.stranger(connection, request).await else { return Ok(()) };
        let is_allowed = match code {
            RequestCode::PutKvConfig => {
                request.header().is_ok_and(|header| self.creates_ordered_topic(&header))
            }
            RequestCode::AnnounceClaim => request
                .json()
                .is_ok_and(|claimant: Claimant| self.enrolls(connection, request, &claimant.cluster)),
            RequestCode::RegisterBroker => {
                self.enrolls(connection, request, request.ext_fields.get("clusterName").unwrap_or_default())
            }
            _ => false,
        };
        if is_allowed {
            return Ok(());
        }
        let reason = protected_mode_error("name server", code, stranger);
        self.access.audit.reject(code.name(), connection.peer(), &reason);
        Err(Refusal::Protected(reason))
    }

    /// Describes the broker that has sent a request.
    pub(super) fn sender(&self, connection: &Connection, request: &Command) -> Sender {
        let key = request.ext_fields.get(STORE_KEY).filter(|key| limits::BROKER_NAME.check_len(key).is_ok());
        Sender {
            store_key: key.map(str::to_owned),
            source: self.path_of(connection, request).pop(),
            is_secured: request.ext_fields.is_true(SECURED),
        }
    }

    fn path_of(&self, connection: &Connection, request: &Command) -> Vec<IpAddr> {
        connection
            .path_of(request, &Networks::parse(&self.settings.current().trusted_proxies).unwrap_or_default())
    }

    async fn stranger(&self, connection: &Connection, request: &Command) -> Option<IpAddr> {
        let trust = Trust::new(&self.settings.current().trusted_addresses);
        for address in self.path_of(connection, request).into_iter().rev() {
            let is_member = self.routes().is_member(address);
            if !is_member && !trust.admits(address, &[]).await {
                return Some(address);
            }
        }
        None
    }

    fn enrolls(&self, connection: &Connection, request: &Command, cluster: &str) -> bool {
        let window_ms = 1000 * i64::from(self.settings.current().broker_enrollment_seconds);
        let sender = self.sender(connection, request);
        self.routes().enrolls(&sender, cluster, window_ms, self.clock.now_ms())
    }

    /// `updateTopic -o true` stores the order of the topic's queues.
    fn creates_ordered_topic(
        &self,
        PutKvConfigRequestHeader { namespace, key, value }: &PutKvConfigRequestHeader,
    ) -> bool {
        namespace == ORDER_TOPICS && self.kv.read().get(namespace, key).is_none_or(|known| known == value)
    }
}

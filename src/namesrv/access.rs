//! Who may change routes, the KV config or the settings: a user with `authenticationEnabled`, and otherwise a trusted address.

use std::net::SocketAddr;
use std::sync::Once;

use quorate_auth::audit::{self, AuditLog, PendingChange, Stage, Subject};
use quorate_auth::{Denied, accepted_inner_credentials, initial_credentials};
use quorate_base::env::{Clock, Disk};
use quorate_config::{NamesrvConfig, Networks};
use quorate_protocol::remoting::admission::Admission;
use quorate_protocol::remoting::anonymous::AnonymousBudget;
use quorate_protocol::remoting::connection_check::HAS_USER;
use quorate_protocol::remoting::signature::{self, Credentials};
use quorate_protocol::remoting::{Command, Connection, RequestCode};

/// What a request does, as far as access control is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Clients need routes before they reach a broker, and not all of them sign these requests.
    Read,
    /// Brokers send these every few seconds, so they are not logged.
    Registration,
    Administrative,
    Unserved,
}

/// A code that is not listed reaches no handler.
pub(super) fn kind(code: RequestCode) -> Kind {
    use RequestCode as Code;
    match code {
        Code::GetRouteinfoByTopic
        | Code::GetBrokerClusterInfo
        | Code::GetBrokerMemberGroup
        | Code::GetAllTopicListFromNameserver
        | Code::GetTopicsByCluster
        | Code::GetSystemTopicListFromNs
        | Code::GetUnitTopicList
        | Code::GetHasUnitSubTopicList
        | Code::GetHasUnitSubUnunitTopicList
        | Code::GetClaims
        | Code::GetKvConfig
        | Code::GetKvlistByNamespace
        | Code::GetNamesrvConfig => Kind::Read,
        // The last two renew a registration.
        Code::RegisterBroker
        | Code::AnnounceClaim
        | Code::SyncKvConfig
        | Code::UnregisterBroker
        | Code::RegisterTopicInNamesrv
        | Code::BrokerHeartbeat
        | Code::QueryDataVersion => Kind::Registration,
        Code::PutKvConfig
        | Code::DeleteKvConfig
        | Code::AssignName
        | Code::ForgetName
        | Code::WipeWritePermOfBroker
        | Code::AddWritePermOfBroker
        | Code::DeleteTopicInNamesrv
        | Code::UpdateNamesrvConfig => Kind::Administrative,
        _ => Kind::Unserved,
    }
}

/// The number of anonymous connections is not limited, because route lookups are open. A broker's first request can be a
/// registration of the full frame size.
pub(super) fn admission(config: &NamesrvConfig, frame_bytes_max: usize) -> Option<Admission> {
    config.authentication_enabled.then(|| Admission {
        proxies: Networks::parse(&config.trusted_proxies).unwrap_or_default(),
        budget: (!config.auth_audit_only)
            .then(|| AnonymousBudget::new(frame_bytes_max, config.input_bytes_max)),
    })
}

pub(super) fn warn_if_open(config: &NamesrvConfig, address: SocketAddr) {
    static WARNED: Once = Once::new();
    if !config.authentication_enabled {
        audit::warn_if_exposed(
            &WARNED,
            address,
            "while it enrolls brokers, anyone who reaches this name server can add routes",
        );
    }
}

/// The users of a name server, which come from its configuration only.
#[derive(Debug)]
pub(super) struct Access {
    /// Empty if writes are open.
    users: Vec<Credentials>,
    pub(super) audit: AuditLog,
}

impl Access {
    pub(super) fn open(config: &NamesrvConfig, disk: &Disk, clock: &Clock) -> Result<Self, String> {
        let mut users = Vec::new();
        if config.authentication_enabled {
            users.extend(accepted_inner_credentials(&config.inner_client_authentication_credentials)?);
            if users.is_empty() {
                return Err("authenticationEnabled=true: brokers could not register; set \
                            innerClientAuthenticationCredentials to the value that they use"
                    .into());
            }
            users.extend(initial_credentials(&config.init_authentication_user)?);
            AuditLog::check_path(&config.audit_log_path, disk)?;
        }
        Ok(Self { users, audit: AuditLog::new(&config.audit_log_path, config.auth_audit_only, disk, clock) })
    }

    /// Tells a tool whether the user that its request names is one of this name server.
    pub(super) fn confirm_user(&self, request: &Command, response: Command) -> Command {
        let name = request.ext_fields.get(HAS_USER);
        let is_known = self.users.iter().any(|user| Some(user.access_key.as_str()) == name);
        if is_known { response.with_field(HAS_USER, "true") } else { response }
    }

    /// Checks a request. Returns whether a user has signed it, and the entry for the audit log if it is administrative.
    pub(super) fn admit(
        &self,
        connection: &Connection,
        request: &Command,
    ) -> Result<(bool, Option<PendingChange>), Denied> {
        let is_protected = |code: &RequestCode| !self.users.is_empty() && kind(*code) != Kind::Read;
        let Some(code) = request.request_code().filter(is_protected) else { return Ok((false, None)) };
        let name = signature::access_key(request);
        let is_signer = |user: &Credentials| {
            Some(user.access_key.as_str()) == name && signature::verify(request, &user.secret_key)
        };
        let is_verified = self.users.iter().any(is_signer);
        let subject =
            Subject { request: code, user: name.filter(|_| is_verified), source: connection.peer() };
        if is_verified {
            connection.mark_authenticated();
        } else {
            let denied = Denied::new(format_args!(
                "the name server requires a valid signature for {code}, by the user of its \
                 innerClientAuthenticationCredentials or initAuthenticationUser (AccessKey: {})",
                name.unwrap_or("none")
            ));
            self.audit.deny(Stage::Authentication, subject, denied)?;
        }
        Ok((is_verified, (kind(code) == Kind::Administrative).then(|| self.audit.change(subject, request))))
    }
}

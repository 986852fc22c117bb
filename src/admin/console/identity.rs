//! Who makes a request: the anonymous user of a cluster without authentication, or a signed-in user.
//!
//! The console has no credentials and no policies of its own. Each identity has its own connections and caches, and
//! signs every request with the user's password, so the brokers decide what it may do. Name servers answer anyone, so
//! the console also verifies each identity with the brokers periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::join_all;
use quorate_base::env::{Clock, lock};
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::header::UnregisterClientRequestHeader;
use quorate_protocol::remoting::signature::Credentials;
use sha2::{Digest, Sha256};
use tracing::warn;

use super::cache::Cached;
use super::error::{Error, Result};
use super::sign_in_queue::Turn;
use super::tables::{GroupTable, RedeliveryTable, TopicTable};
use crate::client::{CALL_TIMEOUT, Session};

pub(super) const SESSION_LIFETIME: Duration = Duration::from_secs(8 * 3600);
const SESSIONS_MAX: usize = 256;
/// A further sign-in ends the user's oldest session, so that one user cannot displace the others.
const SESSIONS_PER_USER_MAX: usize = 8;
const VERIFY_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of a repeated verification. It is short, because the previous result applies if no broker responds.
const REVERIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// A failed sign-in keeps its turn for this long, which limits the rate of password guessing.
const FAILED_SIGN_IN_DELAY: Duration = Duration::from_millis(500);

pub(super) struct Identity {
    /// `None` for the anonymous user.
    pub(super) user: Option<String>,
    pub(super) session: Session,
    pub(super) topics: Cached<TopicTable>,
    pub(super) groups: Cached<GroupTable>,
    pub(super) redeliveries: Cached<RedeliveryTable>,
    /// The broker groups that required authentication at sign-in. Only they can confirm a password.
    secured_groups: BTreeSet<String>,
    verified: Cached<bool>,
    last_result: Mutex<Option<bool>>,
}

impl Identity {
    fn new(user: Option<String>, session: Session, secured_groups: BTreeSet<String>) -> Self {
        let (topics, groups, redeliveries, verified) = Default::default();
        Self {
            user,
            session,
            topics,
            groups,
            redeliveries,
            secured_groups,
            verified,
            last_result: Mutex::new(None),
        }
    }

    /// Returns whether the brokers accept this identity. While none responds, the previous result applies.
    async fn is_accepted(&self) -> Result<bool> {
        let verify = async {
            let last = *lock(&self.last_result);
            let timeout = if last.is_some() { REVERIFY_TIMEOUT } else { CALL_TIMEOUT };
            let accepted = match self.verify(timeout).await {
                Ok(accepted) => accepted,
                Err(error) => last.ok_or(error)?,
            };
            *lock(&self.last_result) = Some(accepted);
            Ok(accepted)
        };
        Ok(*self.verified.get(VERIFY_INTERVAL, verify).await?)
    }

    /// Makes the next request verify the identity. A denial may mean that its user is gone.
    pub(super) async fn doubt(&self) {
        self.verified.clear().await;
    }

    /// Every broker must accept the anonymous user. One suffices for a named user, because each group has its own users.
    async fn verify(&self, timeout: Duration) -> Result<bool> {
        if self.user.is_none() {
            return Ok(probe(&self.session, None, timeout).await?.iter().all(|(_, accepted)| *accepted));
        }
        let results = probe(&self.session, Some(&self.secured_groups), timeout).await?;
        Ok(results.iter().any(|(_, accepted)| *accepted))
    }
}

/// Sends the brokers a request that needs authentication but no permission, and that changes nothing. Returns the group
/// of each broker that responded, and whether it accepted the request. Fails if none responded.
async fn probe(
    session: &Session,
    only_groups: Option<&BTreeSet<String>>,
    timeout: Duration,
) -> Result<Vec<(String, bool)>> {
    let groups = session.cluster_info().await?.broker_addr_table;
    let brokers = groups
        .iter()
        .filter(|(name, _)| only_groups.is_none_or(|only| only.contains(*name)))
        .flat_map(|(name, group)| group.broker_addrs.values().map(move |address| (name, address)));
    let header = UnregisterClientRequestHeader {
        client_id: Some("quorate-console".into()),
        producer_group: None,
        consumer_group: None,
    };
    let request = request::unregister_client(&header);
    let responses = join_all(brokers.map(async |(name, address)| {
        let response = session.call(address, request.clone(), timeout).await?.frame;
        match response.response_code() {
            Some(ResponseCode::Success) => Ok((name.clone(), true)),
            // ACL 1.0 rejects a request with SYSTEM_ERROR.
            Some(ResponseCode::NoPermission | ResponseCode::SystemError) => Ok((name.clone(), false)),
            _ => Err(anyhow::anyhow!("{address} returned code {}", response.code)),
        }
    }))
    .await;
    let mut cause = "no broker is registered with the name server".to_owned();
    let mut results = Vec::new();
    for response in responses {
        match response {
            Ok(result) => results.push(result),
            Err(error) => cause = format!("no broker responded: {error:#}"),
        }
    }
    if results.is_empty() { Err(Error::unavailable(cause)) } else { Ok(results) }
}

/// The SHA-256 hash of a session token. A look-up by hash does not reveal the token through timing.
type TokenHash = [u8; 32];

struct SignIn {
    identity: Arc<Identity>,
    expires_ms: i64,
}

/// The anonymous identity and the browser sessions.
pub(super) struct Identities {
    anonymous: Arc<Identity>,
    sign_ins: Mutex<BTreeMap<TokenHash, SignIn>>,
    clock: Clock,
}

impl Identities {
    /// `session` must have no credentials.
    pub(super) fn new(session: Session, clock: Clock) -> Self {
        Self {
            anonymous: Arc::new(Identity::new(None, session, BTreeSet::new())),
            sign_ins: Mutex::default(),
            clock,
        }
    }

    /// Returns the identity of a request with this session token. Fails with 401 if it must sign in.
    pub(super) async fn identify(&self, token: Option<&str>) -> Result<Arc<Identity>> {
        if let Some(token) = token
            && let Some(identity) = self.find(token)
        {
            if identity.is_accepted().await? {
                return Ok(identity);
            }
            self.sign_out(token);
        }
        if self.anonymous.is_accepted().await? {
            return Ok(Arc::clone(&self.anonymous));
        }
        Err(Error::new(StatusCode::UNAUTHORIZED, "this cluster requires authentication; sign in first"))
    }

    /// Verifies a password with the brokers, and returns the token of a new session.
    pub(super) async fn sign_in(&self, user: &str, password: &str, _turn: Turn) -> Result<String> {
        let results = probe(&self.anonymous.session, None, CALL_TIMEOUT).await?;
        let secured: BTreeSet<_> =
            results.into_iter().filter(|(_, accepted)| !accepted).map(|(name, _)| name).collect();
        if secured.is_empty() {
            return Err(Error::bad_request(
                "this cluster does not require authentication; no sign-in is needed",
            ));
        }
        let credentials = Credentials::new(user, password);
        let session = self.anonymous.session.with_credentials(credentials);
        let identity = Identity::new(Some(user.to_owned()), session, secured);
        if !identity.is_accepted().await? {
            warn!(?user, "console sign-in failed");
            tokio::time::sleep(FAILED_SIGN_IN_DELAY).await;
            let message = "wrong user name or password, or the user is disabled";
            return Err(Error::new(StatusCode::UNAUTHORIZED, message));
        }
        self.admit(identity)
    }

    pub(super) fn sign_out(&self, token: &str) {
        lock(&self.sign_ins).remove(&hash(token));
    }

    fn admit(&self, identity: Identity) -> Result<String> {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret)
            .map_err(|error| Error::unavailable(format!("cannot generate a session token: {error}")))?;
        let token = URL_SAFE_NO_PAD.encode(secret);
        let mut sign_ins = self.unexpired();
        let own: Vec<_> = sign_ins
            .iter()
            .filter(|(_, sign_in)| sign_in.identity.user == identity.user)
            .map(|(hash, sign_in)| (sign_in.expires_ms, *hash))
            .collect();
        if own.len() >= SESSIONS_PER_USER_MAX
            && let Some((_, oldest)) = own.iter().min()
        {
            sign_ins.remove(oldest);
        }
        if sign_ins.len() >= SESSIONS_MAX {
            let message = format!("the console has {SESSIONS_MAX} sessions; retry after a user signs out");
            return Err(Error::unavailable(message));
        }
        let expires_ms = self.clock.now_ms().saturating_add_unsigned(SESSION_LIFETIME.as_secs() * 1000);
        sign_ins.insert(hash(&token), SignIn { identity: Arc::new(identity), expires_ms });
        Ok(token)
    }

    fn find(&self, token: &str) -> Option<Arc<Identity>> {
        self.unexpired().get(&hash(token)).map(|sign_in| Arc::clone(&sign_in.identity))
    }

    /// Locks the sessions and drops the expired ones, which closes their connections.
    fn unexpired(&self) -> std::sync::MutexGuard<'_, BTreeMap<TokenHash, SignIn>> {
        let now_ms = self.clock.now_ms();
        let mut sign_ins = lock(&self.sign_ins);
        sign_ins.retain(|_, sign_in| now_ms < sign_in.expires_ms);
        sign_ins
    }
}

fn hash(token: &str) -> TokenHash {
    Sha256::digest(token.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(identities: &Identities, user: &str) -> Result<String> {
        identities.admit(Identity::new(Some(user.into()), Session::new(""), BTreeSet::new()))
    }

    #[tokio::test]
    async fn a_session_expires() {
        let clock = Clock::manual(1_000_000);
        let identities = Identities::new(Session::new(""), clock.clone());
        let token = admit(&identities, "alice").unwrap();
        clock.set_ms(1_000_000 + 8 * 3_600_000 - 1);
        assert_eq!(identities.find(&token).unwrap().user.as_deref(), Some("alice"));
        assert!(identities.find("another token").is_none());
        clock.set_ms(1_000_000 + 8 * 3_600_000);
        assert!(identities.find(&token).is_none());
        assert!(identities.unexpired().is_empty());
    }

    #[tokio::test]
    async fn sessions_are_bounded_and_a_user_displaces_only_its_own() {
        let clock = Clock::manual(0);
        let identities = Identities::new(Session::new(""), clock.clone());
        let (bob, oldest) = (admit(&identities, "bob").unwrap(), admit(&identities, "alice").unwrap());
        clock.set_ms(1);
        for _ in 0..SESSIONS_MAX {
            admit(&identities, "alice").unwrap();
        }
        assert_eq!(identities.unexpired().len(), SESSIONS_PER_USER_MAX + 1);
        assert!(identities.find(&bob).is_some() && identities.find(&oldest).is_none());

        for user in SESSIONS_PER_USER_MAX + 1..SESSIONS_MAX {
            admit(&identities, &user.to_string()).unwrap();
        }
        assert_eq!(admit(&identities, "carol").unwrap_err().status, StatusCode::SERVICE_UNAVAILABLE);
        identities.sign_out(&bob);
        admit(&identities, "carol").unwrap();
    }
}

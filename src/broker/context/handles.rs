//! Handles to the configuration, the metadata, the log and the clock.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use quorate_auth::AccessControl;
use quorate_auth::audit::AuditLog;
use quorate_base::env::{Clock, Disk, Random, read_lock, write_lock};
use quorate_base::model::FeatureLevel;
use quorate_config::{BrokerConfig, Loaded};
use quorate_metadata::{Metadata, MetadataCommand};
use quorate_protocol::net::Trust;
use quorate_protocol::remoting::ClientSecurity;
use quorate_remote::archive::{ArchiveSettings, Archiver};
use quorate_remote::tier::{Tier, TierSettings};
use quorate_replication::{Replication, Role, Slave, Slaves};
use quorate_store::{BrokerTime, Store};
use tokio::sync::watch;

use super::addresses::Addresses;
use super::announcer::Announcer;
use super::deletions::Deletions;
use super::floating::Floating;
use super::locations::Locations;
use super::migration_state::MigrationState;
use super::polls::Polls;
use super::reads::CopyBudget;
use super::retention::RetentionState;
use super::verdict::Ownership;
use crate::error::Error;
use crate::throttle::state::Throttle;

/// Shared by all operations of one broker.
#[derive(Debug)]
pub(crate) struct Context {
    config: RwLock<Arc<Loaded<BrokerConfig>>>,
    pub(crate) metadata: Arc<Metadata>,
    /// Decides who may do what.
    pub(crate) access: AccessControl,
    pub(crate) audit: AuditLog,
    /// Shared with the Raft port.
    pub(super) trust: Arc<Trust>,
    /// The addresses of the group that the name servers have listed. They stay trusted during an outage of the name servers.
    pub(super) registered: tokio::sync::Mutex<BTreeSet<IpAddr>>,
    /// Enforces quotas and cold-read thresholds.
    pub(crate) throttle: Throttle,
    pub(crate) replication: Replication,
    /// Slaves, or the master of a slave.
    pub(crate) ha: Ha,
    role: watch::Receiver<Role>,
    /// The broker id that this replica registers as a follower; `None` without Raft.
    follower_id: Option<i64>,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) random: Random,
    pub(crate) polls: Polls,
    /// The tombstones of deleted topics.
    pub(crate) deletions: Deletions,
    pub(crate) copies: CopyBudget,
    /// The address in stored records: `floatingAddress`, `advertisedAddress`, or `brokerIP1` and the port, resolved locally.
    pub(crate) address: SocketAddr,
    pub(crate) addresses: Addresses,
    /// Signals that the topics have changed.
    pub(crate) announcer: Announcer,
    /// The credentials and TLS settings of every client for other brokers and name servers.
    pub(crate) outgoing: ClientSecurity,
    pub(crate) locations: Locations,
    /// Present if the settings name a location for the tier.
    pub(crate) tier: Option<Tier>,
    pub(crate) ownership: Ownership,
    pub(crate) retention: RetentionState,
    pub(crate) migrating: MigrationState,
    /// When a name server first accepted this broker's registration.
    pub(crate) first_registration: OnceLock<tokio::time::Instant>,
}

impl Context {
    pub(crate) fn new(
        config: Loaded<BrokerConfig>,
        (metadata, access): (Arc<Metadata>, AccessControl),
        (replication, ha): (Replication, Ha),
        address: SocketAddr,
        announcer: Announcer,
        (clock, disk): (Clock, Disk),
    ) -> Self {
        replication.store().time().set_step_hold(Duration::from_millis(config.clock_step_hold_ms));
        metadata.history().set_tier_level(config.effective_tier_level());
        let internal_user = access.internal_credentials().map(|credentials| credentials.access_key);
        Self {
            throttle: Throttle::new(Arc::clone(&metadata), internal_user, &config),
            follower_id: follower_id(&config),
            audit: AuditLog::new(&config.audit_log_path, access.is_audit_only(), &disk, &clock),
            access: access.with_users(metadata.users().clone()),
            trust: Arc::default(),
            registered: tokio::sync::Mutex::default(),
            copies: CopyBudget::default(),
            metadata,
            role: replication.role(),
            replication,
            ha,
            random: Random::from_machine(),
            addresses: Addresses::fixed(&config, address),
            polls: Polls::new(),
            deletions: Deletions::default(),
            clock,
            disk,
            address,
            announcer,
            outgoing: ClientSecurity::default(),
            locations: Locations::default(),
            tier: None,
            ownership: Ownership::default(),
            retention: RetentionState::default(),
            migrating: MigrationState::default(),
            first_registration: OnceLock::new(),
            config: RwLock::new(Arc::new(config)),
        }
    }

    pub(crate) fn with_outgoing(self, outgoing: ClientSecurity) -> Self {
        Self { outgoing, ..self }
    }

    pub(crate) fn with_trust(self, trust: Arc<Trust>) -> Self {
        Self { trust, ..self }
    }

    pub(crate) fn with_store_key(mut self, key: Option<String>) -> Self {
        self.ownership.store_key = key;
        self
    }

    pub(crate) fn with_archive(mut self, settings: Option<ArchiveSettings>) -> Self {
        self.locations.archive = settings.as_ref().map(ArchiveSettings::probe);
        self.locations.archiver = settings.map(|settings| Archiver::new(settings, self.clock.clone()));
        self
    }

    pub(crate) fn with_tier(mut self, settings: Option<TierSettings>) -> Self {
        self.locations.tier = settings.as_ref().map(TierSettings::probe);
        Self { tier: settings.map(Tier::new), ..self }
    }

    pub(crate) fn with_floating(self, floating: Option<Floating>) -> Self {
        let Some(floating) = floating else { return self };
        Self { addresses: Addresses::floating(floating), ..self }
    }

    /// Returns the current configuration.
    pub(crate) fn config(&self) -> Arc<Loaded<BrokerConfig>> {
        Arc::clone(&read_lock(&self.config))
    }

    pub(crate) fn set_config(&self, config: Loaded<BrokerConfig>) {
        self.throttle.configure(&config);
        self.trust.update(&config.trusted_addresses);
        self.metadata.history().set_tier_level(config.effective_tier_level());
        self.time().set_step_hold(Duration::from_millis(config.clock_step_hold_ms));
        *write_lock(&self.config) = Arc::new(config);
    }

    /// Returns the time that decides deliveries and expiry. The wall clock only labels records and measures clients' deadlines.
    pub(crate) fn time(&self) -> &BrokerTime {
        self.store().time()
    }

    /// Returns the time that delivery times are computed from and compared with.
    pub(crate) fn delivery_now_ms(&self) -> i64 {
        self.time().now_ms()
    }

    /// Like [`Self::delivery_now_ms`], but it ignores brief backward steps too.
    pub(crate) fn steady_now_ms(&self) -> i64 {
        self.time().steady().ms.max(self.delivery_now_ms())
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        self.replication.store()
    }

    /// Returns whether this broker currently accepts writes.
    pub(crate) fn leads(&self) -> bool {
        self.role.borrow().is_leader()
    }

    /// Subscribes to the role.
    pub(crate) fn role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// Returns whether this broker is a replica of a Raft group.
    pub(crate) fn is_in_group(&self) -> bool {
        self.follower_id.is_some()
    }

    /// Returns whether this broker may write the records of a feature level. Only a Raft group has a level to finalize.
    pub(crate) fn may_write(&self, level: FeatureLevel) -> bool {
        !self.is_in_group() || self.metadata.feature_level() >= level
    }

    /// Fails unless [`Context::may_write`] holds. `subject` is a plural, such as "quotas".
    pub(crate) fn require_level(&self, level: FeatureLevel, subject: &str) -> Result<(), Error> {
        if self.may_write(level) {
            return Ok(());
        }
        Err(Error::IllegalOperation(format!(
            "{subject} need feature level {level}, but this group is at level {}; upgrade all replicas, then run mqadmin \
             finalizeUpgrade",
            self.metadata.feature_level()
        )))
    }

    /// Returns whether this broker is the slave of a master.
    pub(crate) fn is_slave(&self) -> bool {
        matches!(self.ha, Ha::Slave(_))
    }

    /// Returns the broker id that this replica registers as a follower; `None` without Raft.
    pub(crate) fn follower_id(&self) -> Option<i64> {
        self.follower_id
    }

    /// Returns whether the Raft member that registers `broker_id` as a follower is in maintenance.
    pub(crate) fn is_member_in_maintenance(&self, broker_id: i64) -> bool {
        broker_id > 0 && self.replication.is_in_maintenance((broker_id - 1).unsigned_abs())
    }

    pub(crate) fn is_in_maintenance(&self) -> bool {
        self.follower_id.is_some_and(|broker_id| self.is_member_in_maintenance(broker_id))
    }

    /// Returns whether the Raft member that would register `broker_id` as a follower is a standby.
    pub(crate) fn is_member_standby(&self, broker_id: i64) -> bool {
        broker_id > 0 && self.replication.is_standby((broker_id - 1).unsigned_abs())
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.follower_id.is_some_and(|broker_id| self.is_member_standby(broker_id))
    }

    /// Returns the known remoting addresses of the other replicas that can have clients.
    pub(crate) fn other_replicas(&self) -> Vec<String> {
        let Some(status) = self.replication.status() else { return Vec::new() };
        let others = status
            .members
            .into_iter()
            .filter(|member| member.id != status.id && !self.replication.is_standby(member.id));
        others.filter_map(|member| member.client_address).collect()
    }

    /// Commits a metadata change.
    pub(crate) async fn change(&self, command: MetadataCommand) -> Result<(), Error> {
        let permit = self.replication.permit()?;
        Ok(self.replication.change(permit, command)?.committed().await?)
    }
}

/// Numbers replicas as DLedger does: `n0` is 1, because 0 is the leader.
fn follower_id(config: &BrokerConfig) -> Option<i64> {
    let id = config.raft_self_id().filter(|_| config.enable_dleger_commit_log)?;
    i64::try_from(id).ok()?.checked_add(1)
}

/// How the broker stands to others of its name.
#[derive(Debug, Clone)]
pub(crate) enum Ha {
    /// Slaves may copy its log.
    Master(Arc<Slaves>),
    /// It copies another one's.
    Slave(Arc<Slave>),
}

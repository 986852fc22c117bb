//! REGISTER_BROKER: what a broker tells of itself becomes part of the table.

use std::collections::BTreeMap;

use quorate_base::env::KnownBad;
use quorate_base::model::limits::Exceeded;
use quorate_base::model::{Perm, Topic, TopicConfig};
use quorate_protocol::remoting::body::{
    BrokerData, QueueData, TopicConfigAndMappingSerializeWrapper, TopicQueueMappingInfo,
};
use tracing::{debug, info, warn};

use super::{Election, Life, MASTER_ID, MasterTerm, Member, MinIdChange, RouteTable, SILENCE_MS, Sender};

/// What a broker tells.
#[derive(Debug)]
pub(crate) struct Registration {
    pub(crate) member: Member,
    pub(crate) sender: Sender,
    /// Present for a Raft replica.
    pub(crate) election: Option<Election>,
    pub(crate) broker_name: String,
    pub(crate) broker_id: i64,
    pub(crate) ha_address: Option<String>,
    pub(crate) zone_name: Option<String>,
    /// Of its Raft group.
    pub(crate) incarnation: Option<String>,
    /// The incarnation that its group replaces.
    pub(crate) superseded: Option<String>,
    /// How long it may be silent, in milliseconds.
    pub(crate) silence_ms: Option<i64>,
    /// `None` for brokers older than 5.0, whose slaves register no topics.
    pub(crate) enable_acting_master: Option<bool>,
    pub(crate) table: TopicConfigAndMappingSerializeWrapper,
    /// `None` leaves them as they are.
    pub(crate) filter_servers: Option<Vec<String>>,
    pub(crate) connection: u64,
    pub(crate) now_ms: i64,
    /// Topics of the group that are not in the table are removed.
    pub(crate) replaces_topics: bool,
}

/// A registration was taken, or ignored because the id belongs to a newer leader.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Registered {
    /// For slaves: the address of the master, if it is known.
    pub(crate) master_address: Option<String>,
    /// For slaves: where the master streams its log.
    pub(crate) ha_address: Option<String>,
    pub(crate) change: Option<MinIdChange>,
    /// Why it was ignored, for the broker's log.
    pub(crate) ignored: Option<String>,
}

impl Registered {
    fn ignored(reason: String) -> Self {
        Self { ignored: Some(reason), ..Self::default() }
    }
}

/// A registration that was refused.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// A single topic, of a broker that has not registered as a whole.
    NotRegistered,
    /// The table has no space for it.
    Limit(Exceeded),
}

impl RouteTable {
    /// Takes a registration. The order of the steps is Java's: each can be seen by what the next one does.
    pub(crate) fn register(&mut self, registration: Registration) -> Result<Registered, Refused> {
        let Registration { member, broker_name, broker_id, .. } = &registration;
        let broker_id = *broker_id;
        self.remove_superseded(&registration);
        if let Some(reason) = self.refusal(&registration) {
            if !self.is_routed(broker_name, &member.address) {
                self.lives.remove(member);
            }
            return Ok(Registered::ignored(reason));
        }
        // Successive leaders can share one address (`advertisedLeaderAddress`), and the new one's connection may be the older.
        let term = registration.table.data_version.state_version;
        let is_successor = broker_id == MASTER_ID
            && self.data_version(member).is_some_and(|known| known.state_version < term);
        if !is_successor && self.has_left(member, registration.connection) {
            // What was on its way while the network was cut comes when the broker has long been back over another connection, and the
            // end of the old one would take it out.
            warn!(
                broker_name,
                peer = member.address,
                "ignored a registration from a broker's previous connection"
            );
            return Ok(Registered::default());
        }
        self.clusters.entry(member.cluster.clone()).or_default().insert(broker_name.clone());
        let holder = self.brokers.get(broker_name).and_then(|group| group.broker_addrs.get(&broker_id));
        let holder_life = holder.and_then(|address| self.life_of(broker_name, address));
        let holder_version = holder_life.map(|(_, life)| life.data_version.state_version);
        let new_group = !self.brokers.contains_key(broker_name);
        let group = self.brokers.entry(broker_name.clone()).or_insert_with(|| BrokerData {
            broker_name: broker_name.clone(),
            cluster: member.cluster.clone(),
            ..BrokerData::default()
        });
        let acting_master = registration.enable_acting_master.unwrap_or(false);
        group.enable_acting_master = acting_master;
        if broker_id == MASTER_ID || !group.broker_addrs.contains_key(&MASTER_ID) {
            group.zone_name.clone_from(&registration.zone_name);
        }

        let previous_min = group.broker_addrs.keys().next().copied().unwrap_or(MASTER_ID);
        // A slave that becomes master keeps one entry. A master of the past that knows of a newer leader keeps its place until
        // that one has registered: there is no moment without a master, in which clients would find no route.
        let awaits_master = broker_id != MASTER_ID
            && self.master_terms.get(broker_name).is_some_and(|newest| newest.term < term);
        group.broker_addrs.retain(|id, address| {
            *address != member.address || *id == broker_id || (*id == MASTER_ID && awaits_master)
        });

        if let Some(holder) = group.broker_addrs.get(&broker_id)
            && *holder != member.address
        {
            let version = registration.table.data_version.state_version;
            let is_older = holder_version.is_some_and(|holder_version| holder_version > version);
            if is_older && !KnownBad::LowerTermAccepted.is_on() {
                warn!(
                    broker_name,
                    broker_id,
                    peer = member.address,
                    term = version,
                    "ignored a registration: a leader with a newer term holds this broker ID"
                );
                self.lives.remove(member);
                let reason = format!("{holder} holds broker ID {broker_id} with a newer term than {version}");
                // A master without a term is no former leader of this group.
                if version == 0 {
                    self.record_rival(&registration, &reason);
                }
                return Ok(Registered::ignored(reason));
            }
        }
        if !group.broker_addrs.contains_key(&broker_id) && registration.table.topic_config_table.len() == 1 {
            warn!(
                broker_name,
                broker_id,
                peer = member.address,
                "rejected a single-topic registration from an unregistered broker"
            );
            if group.broker_addrs.is_empty() {
                self.remove_group(broker_name);
            }
            return Err(Refused::NotRegistered);
        }
        let holder = group.broker_addrs.insert(broker_id, member.address.clone());
        if broker_id == MASTER_ID {
            let incarnation = registration.incarnation.clone();
            self.elections.remove(broker_name);
            self.master_terms.insert(broker_name.clone(), MasterTerm { term, incarnation });
        }
        let min_id = group.broker_addrs.keys().next().copied();
        let everybody: BTreeMap<i64, String> = group.broker_addrs.clone();

        let prime_slave = registration.enable_acting_master.is_some()
            && broker_id != MASTER_ID
            && min_id == Some(broker_id);
        if broker_id == MASTER_ID || prime_slave {
            let new = new_group || holder.is_none();
            self.take_topics(&registration, new, prime_slave && acting_master);
        }
        self.claims.routed(broker_name, &member.address, registration.incarnation.as_ref());
        self.remember(&registration);
        self.record_zone(&registration);
        Ok(self.finish(registration, previous_min, &everybody))
    }

    fn take_topics(&mut self, registration: &Registration, new: bool, read_only: bool) {
        let broker_name = &registration.broker_name;
        let table = &registration.table;
        if registration.replaces_topics && table.topic_queue_mapping_info_map.is_empty() {
            self.topics.retain(|topic, queues| {
                if !table.topic_config_table.contains_key(topic) && queues.remove(broker_name).is_some() {
                    debug!(broker_name, %topic, "removing a topic that its broker no longer lists");
                }
                !queues.is_empty()
            });
        }
        let changed = new || self.data_version(&registration.member) != Some(table.data_version);
        if changed {
            // One line for all: this runs under the lock, and there may be thousands.
            info!(broker_name, topics = table.topic_config_table.len(), "broker topics changed");
        }
        for config in table.topic_config_table.values() {
            let queues = self.topics.get(&config.topic_name);
            if changed || !queues.is_some_and(|queues| queues.contains_key(broker_name)) {
                self.take_topic(broker_name, config, read_only);
                let topic = &config.topic_name;
                self.set_mapping(topic, broker_name, table.topic_queue_mapping_info_map.get(topic));
            }
        }
    }

    /// A static topic can be deleted and recreated as an ordinary one, so a registration without a mapping removes it.
    fn set_mapping(&mut self, topic: &Topic, broker_name: &str, mapping: Option<&TopicQueueMappingInfo>) {
        if let Some(mapping) = mapping.filter(|mapping| mapping.bname.as_deref() == Some(broker_name)) {
            self.static_topics
                .entry(topic.clone())
                .or_default()
                .insert(broker_name.to_owned(), mapping.clone());
        } else if let Some(mappings) = self.static_topics.get_mut(topic) {
            mappings.remove(broker_name);
            if mappings.is_empty() {
                self.static_topics.remove(topic);
            }
        }
    }

    fn take_topic(&mut self, broker_name: &str, config: &TopicConfig, read_only: bool) {
        let queue = QueueData {
            broker_name: broker_name.to_owned(),
            perm: if read_only { config.perm.without(Perm::WRITE) } else { config.perm },
            read_queue_nums: config.read_queue_nums,
            topic_sys_flag: config.topic_sys_flag,
            write_queue_nums: config.write_queue_nums,
        };
        let topic: &Topic = &config.topic_name;
        if !self.topics.contains_key(topic) {
            debug!(broker_name, %topic, "registered a new topic");
        }
        self.topics.entry(topic.clone()).or_default().insert(broker_name.to_owned(), queue);
    }

    /// Notes the sign of life and tells the broker what it has to know.
    fn finish(
        &mut self,
        registration: Registration,
        previous_min: i64,
        everybody: &BTreeMap<i64, String>,
    ) -> Registered {
        let Registration { member, broker_name, broker_id, ha_address, .. } = registration;
        let life = Life {
            seen_ms: registration.now_ms,
            silence_ms: registration.silence_ms.unwrap_or(SILENCE_MS),
            data_version: registration.table.data_version,
            incarnation: registration.incarnation,
            election: registration.election,
            connection: registration.connection,
            ha_address: ha_address.clone(),
        };
        if self.lives.insert(member.clone(), life).is_none() {
            info!(broker_name, broker_id, peer = member.address, "registered a new broker");
        }
        match registration.filter_servers {
            Some(servers) if servers.is_empty() => {
                self.filter_servers.remove(&member);
            }
            Some(servers) => {
                self.filter_servers.insert(member.clone(), servers);
            }
            None => {}
        }
        let mut registered = Registered::default();
        if broker_id != MASTER_ID
            && let Some(address) = everybody.get(&MASTER_ID)
        {
            let master = Member { cluster: member.cluster, address: address.clone() };
            if let Some(life) = self.lives.get(&master) {
                registered.ha_address.clone_from(&life.ha_address);
                registered.master_address = Some(master.address);
            }
        }
        if broker_id < previous_min
            && let Some((min_id, address)) = everybody.first_key_value()
        {
            let alone = everybody.len() == 1;
            let tell =
                everybody.iter().filter(|(id, _)| alone || *id != min_id).map(|(_, a)| a.clone()).collect();
            registered.change = Some(MinIdChange {
                broker_name,
                broker_id: *min_id,
                address: address.clone(),
                offline_address: None,
                ha_address,
                tell,
            });
        }
        registered
    }
}

//! Limits on what registrations add to the route table.
//!
//! A route is one topic on one broker group. The route count is an upper bound: additions raise it at once, and
//! the periodic scan takes removals into account. So no request scans the table for it.

use quorate_base::model::Topic;
use quorate_base::model::limits::{self, Exceeded, Limit};
use quorate_protocol::remoting::body::{QueueData, TopicQueueMappingInfo};

use super::registration::Registered;
use super::{Refused, Registration, RouteTable};

/// Queues of a static topic that take about as much memory as one route.
const MAPPED_QUEUES_PER_ROUTE: usize = 16;

impl Registration {
    /// Checks the limits that do not depend on the table.
    pub(crate) fn check_limits(&self) -> Result<(), Exceeded> {
        let mappings = &self.table.topic_queue_mapping_info_map;
        let names = [&self.broker_name, &self.member.cluster].into_iter().chain(&self.zone_name);
        let names = names.chain(&self.incarnation);
        for name in names.chain(mappings.values().flat_map(|info| info.bname.iter().chain(&info.scope))) {
            limits::BROKER_NAME.check_len(name)?;
        }
        let filter_servers = self.filter_servers.as_deref().unwrap_or_default();
        limits::FILTER_SERVERS.check(filter_servers.len())?;
        for address in filter_servers.iter().chain([&self.member.address]).chain(&self.ha_address) {
            limits::ADDRESS.check_len(address)?;
        }
        let topics = self.table.topic_config_table.values().map(|config| &config.topic_name);
        let mapped = mappings.iter().flat_map(|(topic, info)| info.topic.iter().chain([topic]));
        topics.chain(mapped).try_for_each(|topic| limits::TOPIC_NAME.check_len(topic.as_str()))
    }
}

impl RouteTable {
    /// Takes a registration that fits the limits.
    ///
    /// If the new routes of a known broker group do not fit, the rest of the registration still applies, so that
    /// its existing routes do not expire. The second value then tells why the new ones were left out.
    pub(crate) fn register_within(
        &mut self,
        mut registration: Registration,
        routes_max: Limit,
    ) -> Result<(Registered, Option<Exceeded>), Refused> {
        self.check_membership(&registration).map_err(Refused::Limit)?;
        let broker_name = registration.broker_name.clone();
        let table = &mut registration.table;
        let topics = table.topic_config_table.values().map(|config| &config.topic_name);
        let new: Vec<Topic> = topics.filter(|topic| !self.has_route(topic, &broker_name)).cloned().collect();
        let new_topics = new.iter().filter(|topic| !self.topics.contains_key(*topic)).count();
        let mappings = table.topic_queue_mapping_info_map.iter();
        let mut mapped: usize = mappings.map(|(topic, info)| self.mapping_growth(topic, info)).sum();
        let exceeded = self.check_routes(new_topics, new.len() + mapped, routes_max).err();
        if let Some(exceeded) = exceeded {
            if !self.brokers.contains_key(&broker_name) {
                return Err(Refused::Limit(exceeded));
            }
            table.topic_config_table.retain(|_, config| self.has_route(&config.topic_name, &broker_name));
            table.topic_queue_mapping_info_map.retain(|topic, info| {
                let known = self.static_topics.get(topic).and_then(|mappings| mappings.get(&broker_name));
                if let Some(known) = known.filter(|known| weight(known) < weight(info)) {
                    info.clone_from(known);
                }
                known.is_some()
            });
            mapped = 0;
        }
        let registered = self.register(registration)?;
        self.routes += mapped + new.iter().filter(|topic| self.has_route(topic, &broker_name)).count();
        Ok((registered, exceeded))
    }

    /// Like [`RouteTable::register_topic`], if the new routes fit the limits.
    pub(crate) fn register_topic_within(
        &mut self,
        topic: Topic,
        queues: Vec<QueueData>,
        routes_max: Limit,
    ) -> Result<bool, Exceeded> {
        limits::TOPIC_NAME.check_len(topic.as_str())?;
        let new = queues.iter().filter(|queue| !self.has_route(&topic, &queue.broker_name)).count();
        self.check_routes(usize::from(!self.topics.contains_key(&topic)), new, routes_max)?;
        let is_registered = self.register_topic(topic, queues);
        if is_registered {
            self.routes += new;
        }
        Ok(is_registered)
    }

    /// Takes removed routes out of the count. Scans the table only if the count is above half of `routes_max`.
    pub(crate) fn recount_routes(&mut self, routes_max: usize) {
        if self.routes > routes_max / 2 {
            let mappings = self.static_topics.values().flat_map(|mappings| mappings.values());
            self.routes = self.topics.values().map(|queues| queues.len()).chain(mappings.map(weight)).sum();
        }
    }

    /// Returns the exact numbers of topics and routes.
    pub(crate) fn topic_and_route_counts(&self) -> (usize, usize) {
        (self.topics.len(), self.topics.values().map(|queues| queues.len()).sum())
    }

    fn check_membership(&self, registration: &Registration) -> Result<(), Exceeded> {
        let Registration { member, broker_name, broker_id, .. } = registration;
        let is_new_cluster = !self.clusters.contains_key(&member.cluster);
        limits::CLUSTERS.check_added(self.clusters.len(), usize::from(is_new_cluster))?;
        limits::BROKERS.check_added(self.lives.len(), usize::from(!self.lives.contains_key(member)))?;
        let Some(group) = self.brokers.get(broker_name) else {
            return limits::BROKER_GROUPS.check_added(self.brokers.len(), 1);
        };
        let is_new_id = !group.broker_addrs.contains_key(broker_id);
        limits::GROUP_MEMBERS.check_added(group.broker_addrs.len(), usize::from(is_new_id))
    }

    fn check_routes(&self, new_topics: usize, new_routes: usize, routes_max: Limit) -> Result<(), Exceeded> {
        limits::ROUTED_TOPICS.check_added(self.topics.len(), new_topics)?;
        routes_max.check_added(self.routes, new_routes)
    }

    fn has_route(&self, topic: &Topic, broker_name: &str) -> bool {
        self.topics.get(topic).is_some_and(|queues| queues.contains_key(broker_name))
    }

    fn mapping_growth(&self, topic: &Topic, info: &TopicQueueMappingInfo) -> usize {
        let Some(broker_name) = &info.bname else { return 0 };
        let known = self.static_topics.get(topic).and_then(|mappings| mappings.get(broker_name));
        weight(info).saturating_sub(known.map_or(0, weight))
    }
}

/// Returns how many routes the mapping of a static topic counts as.
fn weight(info: &TopicQueueMappingInfo) -> usize {
    1 + info.curr_id_map.len() / MAPPED_QUEUES_PER_ROUTE
}

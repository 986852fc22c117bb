//! Combines the views of several name servers. One that is cut off from some brokers, or has just started, lacks their entries.

use std::collections::BTreeSet;

use quorate_protocol::remoting::body::{BrokerData, ClusterInfo, TopicList, TopicRouteData};

use super::view::LEADER_ID;

/// Tells whether the gateway's probes of an address fail. The arguments are the group and the address.
pub(super) type HasFailed<'a> = &'a dyn Fn(&str, &str) -> bool;

/// The body of a response that lists what a name server knows.
pub(super) trait Merge: serde::de::DeserializeOwned {
    /// Adds another name server's view. If both are equally good, this one takes precedence.
    fn merge(&mut self, other: Self, has_failed: HasFailed<'_>);
}

/// Returns whether `other` has taken precedence, because only it has a master or a master that responds.
fn merge_group(own: &mut BrokerData, mut other: BrokerData, has_failed: HasFailed<'_>) -> bool {
    let rank = |data: &BrokerData| {
        data.broker_addrs.get(&LEADER_ID).map(|master| !has_failed(&data.broker_name, master))
    };
    let is_better = rank(&other) > rank(own);
    if is_better {
        std::mem::swap(own, &mut other);
    }
    for (id, address) in other.broker_addrs {
        // A stale view may list the master under its former id.
        if !own.broker_addrs.values().any(|known| *known == address) {
            own.broker_addrs.entry(id).or_insert(address);
        }
    }
    is_better
}

impl Merge for TopicRouteData {
    fn merge(&mut self, mut other: Self, has_failed: HasFailed<'_>) {
        for data in other.broker_datas {
            let name = data.broker_name.clone();
            match self.broker_datas.iter_mut().find(|own| own.broker_name == name) {
                Some(own) => {
                    if !merge_group(own, data, has_failed) {
                        continue;
                    }
                }
                None => self.broker_datas.push(data),
            }
            // The master registers the queues, so they come from the same view.
            self.queue_datas.retain(|queues| queues.broker_name != name);
            self.queue_datas.extend(other.queue_datas.extract_if(.., |queues| queues.broker_name == name));
            if let Some(mapping) =
                other.topic_queue_mapping_by_broker.as_mut().and_then(|all| all.remove(&name))
            {
                self.topic_queue_mapping_by_broker.get_or_insert_default().insert(name, mapping);
            }
        }
        for (address, servers) in other.filter_server_table {
            self.filter_server_table.entry(address).or_insert(servers);
        }
        self.order_topic_conf = self.order_topic_conf.take().or(other.order_topic_conf);
    }
}

impl Merge for ClusterInfo {
    fn merge(&mut self, other: Self, has_failed: HasFailed<'_>) {
        for (name, data) in other.broker_addr_table {
            match self.broker_addr_table.get_mut(&name) {
                Some(own) => drop(merge_group(own, data, has_failed)),
                None => drop(self.broker_addr_table.insert(name, data)),
            }
        }
        for (cluster, groups) in other.cluster_addr_table {
            self.cluster_addr_table.entry(cluster).or_default().extend(groups);
        }
    }
}

impl Merge for TopicList {
    fn merge(&mut self, other: Self, _: HasFailed<'_>) {
        let known: BTreeSet<_> = self.topic_list.iter().cloned().collect();
        self.topic_list.extend(other.topic_list.into_iter().filter(|topic| !known.contains(topic)));
        self.broker_addr = self.broker_addr.take().or(other.broker_addr);
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::remoting::json;

    use super::*;

    /// Returns a route of one group.
    fn route(addresses: &str, queues: u32) -> TopicRouteData {
        let text = format!(
            r#"{{"brokerDatas":[{{"brokerName":"a","cluster":"c","brokerAddrs":{{{addresses}}}}}],
                "queueDatas":[{{"brokerName":"a","perm":6,"writeQueueNums":{queues}}}]}}"#
        );
        json::from_str(&text).unwrap()
    }

    #[test]
    fn the_view_with_a_working_master_supplies_the_addresses_and_queues() {
        let current = route(r#""0":"new","3":"other""#, 8);
        let stale =
            [route(r#""2":"new""#, 4), route(r#""0":"dead","2":"new""#, 4), TopicRouteData::default()];
        for stale in stale {
            for (mut first, second) in [(stale.clone(), current.clone()), (current.clone(), stale)] {
                first.merge(second, &|_, address| address == "dead");
                assert_eq!(first, current);
            }
        }
    }
}

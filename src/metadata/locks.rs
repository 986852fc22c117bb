//! Which members of groups that consume in order hold which queues.
//!
//! Data only: when a lock expires only the leader knows; `broker/consume/locks.rs` has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::env::lock;
use quorate_base::model::{Group, MessageQueue, Topic};
use serde::{Deserialize, Serialize};

use super::shared_map::SharedMap;

/// The queues of each member, by its group and its client id.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedLocks {
    table: BTreeMap<Group, BTreeMap<String, BTreeSet<MessageQueue>>>,
}

/// The client id that holds each queue, by group. A clone takes constant time and is not affected by later changes.
#[derive(Debug, Default, Clone)]
pub(super) struct Table(SharedMap<Group, Holders>);

type Holders = SharedMap<MessageQueue, Arc<str>>;

impl Table {
    pub(super) fn saved(&self) -> SavedLocks {
        let mut saved = SavedLocks::default();
        for (group, client_id, queue) in self.iter() {
            let clients = saved.table.entry(group.clone()).or_default();
            clients.entry(client_id.to_owned()).or_default().insert(queue.clone());
        }
        saved
    }

    fn iter(&self) -> impl Iterator<Item = (&Group, &str, &MessageQueue)> {
        self.0.iter().flat_map(|(group, holders)| {
            holders.iter().map(move |(queue, client_id)| (group, &**client_id, queue))
        })
    }

    fn holds(&self, group: &Group, client_id: &str, queue: &MessageQueue) -> bool {
        self.0.get(group).and_then(|holders| holders.get(queue)).is_some_and(|holder| **holder == *client_id)
    }

    fn insert(&mut self, group: &Group, client_id: &Arc<str>, queue: MessageQueue) {
        self.0.get_or_default(group).insert(queue, Arc::clone(client_id));
    }

    fn remove(&mut self, group: &Group, queue: &MessageQueue) {
        let Some(holders) = self.0.get_mut(group) else { return };
        holders.remove(queue);
        if holders.is_empty() {
            self.0.remove(group);
        }
    }
}

/// Queue locks of all groups. They are in images and have no file: those of a broker without replicas end with it.
#[derive(Debug, Default)]
pub struct QueueLocks(Mutex<Table>);

impl QueueLocks {
    /// Replaces everything.
    pub(super) fn replace(&self, saved: SavedLocks) {
        let mut table = Table::default();
        for (group, clients) in saved.table {
            for (client_id, queues) in clients {
                let client_id: Arc<str> = Arc::from(client_id);
                queues.into_iter().for_each(|queue| table.insert(&group, &client_id, queue));
            }
        }
        *self.lock() = table;
    }

    /// Returns each lock: group, client id and queue.
    pub fn all(&self) -> Vec<(Group, String, MessageQueue)> {
        let table = self.view();
        table
            .iter()
            .map(|(group, client_id, queue)| (group.clone(), client_id.to_owned(), queue.clone()))
            .collect()
    }

    /// Returns whether a member holds a queue.
    pub fn holds(&self, group: &Group, client_id: &str, queue: &MessageQueue) -> bool {
        self.lock().holds(group, client_id, queue)
    }

    /// Gives queues to a member, from whoever had them, or takes from it those that it still has.
    ///
    /// Visits neither other groups nor the group's other queues.
    pub(super) fn put(&self, group: &Group, client_id: &str, queues: &[MessageQueue], held: bool) {
        let (mut table, client_id) = (self.lock(), Arc::<str>::from(client_id));
        for queue in queues {
            if held {
                table.insert(group, &client_id, queue.clone());
            } else if table.holds(group, &client_id, queue) {
                table.remove(group, queue);
            }
        }
    }

    pub(super) fn remove_topic(&self, topic: &Topic) {
        let before = self.view();
        for (group, _, queue) in before.iter().filter(|(_, _, queue)| queue.topic == *topic) {
            self.lock().remove(group, queue);
        }
    }

    pub(super) fn remove_group(&self, group: &Group) {
        self.lock().0.remove(group);
    }

    pub(super) fn view(&self) -> Table {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        lock(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_has_one_holder() {
        let locks = QueueLocks::default();
        let queue = |id| MessageQueue { broker_name: "b".into(), queue_id: id, topic: Topic::new("T") };
        let group = Group::new("G");
        let holders =
            || locks.all().into_iter().map(|(_, id, queue)| (queue.queue_id, id)).collect::<Vec<_>>();
        locks.put(&group, "a", &[queue(0), queue(1)], true);
        locks.put(&group, "b", &[queue(1)], true);
        assert_eq!(holders(), [(0, "a".to_owned()), (1, "b".to_owned())]);
        assert!(locks.holds(&group, "b", &queue(1)) && !locks.holds(&group, "a", &queue(1)));
        // Too late: it is another's already.
        locks.put(&group, "a", &[queue(0), queue(1)], false);
        assert_eq!(holders(), [(1, "b".to_owned())]);
        locks.remove_topic(&Topic::new("T"));
        assert_eq!(locks.view().saved(), SavedLocks::default());
    }

    #[test]
    fn deleting_a_group_keeps_the_locks_of_other_groups_and_of_an_earlier_view() {
        let locks = QueueLocks::default();
        let queue = MessageQueue { broker_name: "b".into(), queue_id: 0, topic: Topic::new("T") };
        for group in ["F", "G", "G1"] {
            locks.put(&Group::new(group), "a", std::slice::from_ref(&queue), true);
        }
        let view = locks.view();
        locks.remove_group(&Group::new("G"));
        let groups = || locks.all().into_iter().map(|(group, ..)| group.to_string()).collect::<Vec<_>>();
        assert_eq!(groups(), ["F", "G1"]);
        locks.replace(view.saved());
        assert_eq!(groups(), ["F", "G", "G1"]);
    }
}

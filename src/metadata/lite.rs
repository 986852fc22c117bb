//! Which clients subscribe to which lite topics, from feature level 5. The table is in images and has no file.

use std::sync::{Arc, Mutex};

use quorate_base::env::lock;
use quorate_base::model::{Group, Topic, lite};
use serde::{Deserialize, Serialize};

use super::shared_map::SharedMap;

pub type ClientId = Arc<str>;

/// What happens to a lite topic that another member of the group subscribes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IfTaken {
    Share,
    Evict,
    Yield,
}

/// A change of one client's subscriptions. The topics are light queues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiteChange {
    pub group: Group,
    pub client_id: ClientId,
    pub added: Vec<Topic>,
    pub if_taken: IfTaken,
    pub removed: Vec<Topic>,
}

pub(super) type SavedLite = Vec<(Group, ClientId, Vec<Topic>)>;

/// A clone takes constant time and is not affected by later changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Table {
    by_client: SharedMap<(Group, ClientId, Topic), ()>,
    /// Has the same entries.
    by_queue: SharedMap<(Group, Topic, ClientId), ()>,
}

impl Table {
    pub(super) fn saved(&self) -> SavedLite {
        let mut saved = SavedLite::new();
        for (group, client_id, queue) in self.by_client.keys() {
            match saved.last_mut().filter(|last| (&last.0, &last.1) == (group, client_id)) {
                Some((.., queues)) => queues.push(queue.clone()),
                None => saved.push((group.clone(), Arc::clone(client_id), vec![queue.clone()])),
            }
        }
        saved
    }

    fn subscribers(&self, group: &Group, queue: &Topic) -> Vec<ClientId> {
        let from = self.by_queue.keys_from(&(group.clone(), queue.clone(), "".into()));
        from.take_while(|key| (&key.0, &key.1) == (group, queue)).map(|key| Arc::clone(&key.2)).collect()
    }

    fn insert(&mut self, group: &Group, client_id: &ClientId, queue: &Topic) {
        self.by_client.insert((group.clone(), Arc::clone(client_id), queue.clone()), ());
        self.by_queue.insert((group.clone(), queue.clone(), Arc::clone(client_id)), ());
    }

    fn remove(&mut self, group: &Group, client_id: &ClientId, queue: &Topic) {
        self.by_client.remove(&(group.clone(), Arc::clone(client_id), queue.clone()));
        self.by_queue.remove(&(group.clone(), queue.clone(), Arc::clone(client_id)));
    }
}

#[derive(Debug, Default)]
pub struct LiteSubscriptions(Mutex<Table>);

impl LiteSubscriptions {
    pub fn count(&self) -> usize {
        lock(&self.0).by_client.len()
    }

    pub fn subscribers(&self, group: &Group, queue: &Topic) -> Vec<ClientId> {
        lock(&self.0).subscribers(group, queue)
    }

    pub fn has(&self, group: &Group, client_id: &ClientId, queue: &Topic) -> bool {
        lock(&self.0).by_client.get(&(group.clone(), Arc::clone(client_id), queue.clone())).is_some()
    }

    /// Returns the queues of a client, sorted.
    pub fn of_client(&self, group: &Group, client_id: &ClientId) -> Vec<Topic> {
        let table = self.view();
        let from = table.by_client.keys_from(&(group.clone(), Arc::clone(client_id), Topic::new("")));
        from.take_while(|key| (&key.0, &key.1) == (group, client_id)).map(|key| key.2.clone()).collect()
    }

    /// Returns the queues of a group, once for each subscriber.
    pub fn of_group(&self, group: &Group) -> Vec<Topic> {
        let table = self.view();
        let from = table.by_queue.keys_from(&(group.clone(), Topic::new(""), "".into()));
        from.take_while(|key| key.0 == *group).map(|key| key.1.clone()).collect()
    }

    /// Returns each client with its queues.
    pub fn all(&self) -> Vec<(Group, ClientId, Vec<Topic>)> {
        self.view().saved()
    }

    pub(super) fn apply(&self, LiteChange { group, client_id, added, if_taken, removed }: &LiteChange) {
        let mut table = lock(&self.0);
        removed.iter().for_each(|queue| table.remove(group, client_id, queue));
        for queue in added {
            match (if_taken, table.subscribers(group, queue)) {
                (IfTaken::Yield, others) if !others.is_empty() => continue,
                (IfTaken::Evict, others) => others.iter().for_each(|other| table.remove(group, other, queue)),
                _ => {}
            }
            table.insert(group, client_id, queue);
        }
    }

    pub(super) fn remove_group(&self, group: &Group) {
        self.remove_where(|of, _| of == group);
    }

    /// The deletion of a lite topic itself keeps its subscribers, because the next message creates it again.
    pub(super) fn remove_parent(&self, parent: &Topic) {
        if !parent.is_light() {
            self.remove_where(|_, queue| lite::is_queue_of(queue, parent));
        }
    }

    fn remove_where(&self, is_removed: impl Fn(&Group, &Topic) -> bool) {
        let before = self.view();
        for (group, client_id, queue) in before.by_client.keys().filter(|key| is_removed(&key.0, &key.2)) {
            lock(&self.0).remove(group, client_id, queue);
        }
    }

    pub(super) fn view(&self) -> Table {
        lock(&self.0).clone()
    }

    pub(super) fn replace(&self, saved: &SavedLite) {
        let mut table = Table::default();
        for (group, client_id, queues) in saved {
            queues.iter().for_each(|queue| table.insert(group, client_id, queue));
        }
        *lock(&self.0) = table;
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::remoting::json;

    use super::*;

    #[test]
    fn a_renewal_does_not_take_a_name_back_and_the_table_survives_an_image() {
        let (table, group, parent) = (LiteSubscriptions::default(), Group::new("G"), Topic::new("P"));
        let queue = lite::queue(&parent, "a");
        let add = |client_id: &str, if_taken| {
            let (group, client_id, added) = (group.clone(), client_id.into(), vec![queue.clone()]);
            table.apply(&LiteChange {
                group: group.clone(),
                client_id,
                added,
                if_taken,
                removed: Vec::new(),
            });
            table.subscribers(&group, &queue).join(" ")
        };
        assert_eq!(
            [
                add("x", IfTaken::Yield),
                add("y", IfTaken::Evict),
                add("x", IfTaken::Yield),
                add("z", IfTaken::Share)
            ],
            ["x", "y", "y", "y z"]
        );
        let copy = LiteSubscriptions::default();
        copy.replace(&json::from_slice(&json::to_vec(&table.all())).unwrap());
        assert_eq!((copy.all(), copy.count()), (table.all(), 2));
        copy.remove_parent(&parent);
        assert_eq!(copy.count(), 0);
    }
}

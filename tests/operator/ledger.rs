//! The histories that have used the name, and the messages that each must hold.

use std::collections::{BTreeMap, BTreeSet};

use super::script::Source;
use super::violation::{Rule, Verdict};

/// Messages, by the number in their bodies.
pub(super) type Numbers = BTreeSet<usize>;

/// What the operator intends a history to be.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Role {
    Production,
    Replaced,
    Copy,
    /// An unrelated or prematurely converted group that uses production's name server.
    Rival,
    /// An unrelated group that uses no name server.
    Staging,
}

/// One log: that of a master, or of one incarnation of a group.
pub(super) struct History {
    pub(super) role: Role,
    pub(super) is_master: bool,
    pub(super) owed: Numbers,
    pub(super) parent: Option<usize>,
}

/// An acknowledged message. Its store time lies between the two times.
pub(super) struct Message {
    pub(super) history: usize,
    pub(super) position: u64,
    pub(super) sent_ms: i64,
    pub(super) acknowledged_ms: i64,
}

/// An entry that `backup` or `raftStatus` has reported as copied.
#[derive(Clone)]
pub(super) struct Point {
    pub(super) source: Source,
    pub(super) history: usize,
    pub(super) incarnation: Option<String>,
    pub(super) index: u64,
    pub(super) owed: Numbers,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) histories: Vec<History>,
    pub(super) production: usize,
    pub(super) messages: BTreeMap<usize, Message>,
    pub(super) points: Vec<Point>,
}

impl Ledger {
    pub(super) fn add_history(&mut self, role: Role, parent: Option<usize>, owed: Numbers) -> usize {
        self.histories.push(History { role, is_master: false, owed, parent });
        self.histories.len() - 1
    }

    pub(super) fn make_production(&mut self, history: usize) {
        self.histories[self.production].role = Role::Replaced;
        self.histories[history].role = Role::Production;
        self.production = history;
    }

    pub(super) fn acknowledge(&mut self, number: usize, message: Message) {
        self.histories[message.history].owed.insert(number);
        self.messages.insert(number, message);
    }

    /// Returns the messages that production must hold.
    pub(super) fn owed(&self) -> Numbers {
        self.histories[self.production].owed.clone()
    }

    pub(super) fn owed_where(&self, history: usize, condition: &dyn Fn(&Message) -> bool) -> Numbers {
        self.histories[history]
            .owed
            .iter()
            .copied()
            .filter(|number| condition(&self.messages[number]))
            .collect()
    }

    /// Judges a complete read of a history. What it serves once, it owes from then on.
    pub(super) fn judge(&mut self, history: usize, read: &Numbers) -> Verdict {
        let lineage = Vec::from_iter(std::iter::successors(Some(history), |at| self.histories[*at].parent));
        let History { role, owed, .. } = &mut self.histories[history];
        for number in read {
            let Some(Message { history: origin, .. }) = self.messages.get(number) else { continue };
            if !lineage.contains(origin) {
                let details = format!("history {history} serves message {number} of history {origin}");
                return Err(Rule::History.violated(&format!("{role:?} has another history's log"), &details));
            }
            owed.insert(*number);
        }
        let lost = &*owed - read;
        if lost.is_empty() {
            return Ok(());
        }
        let details = format!("history {history} lacks {} of {}: {lost:?}", lost.len(), owed.len());
        Err(Rule::Loss.violated(&format!("{role:?} lacks acknowledged messages"), &details))
    }
}

#[test]
fn a_missing_and_a_foreign_message_are_violations() {
    let mut ledger = Ledger::default();
    for (number, role) in [Role::Production, Role::Staging].into_iter().enumerate() {
        let history = ledger.add_history(role, None, Numbers::new());
        ledger.acknowledge(number, Message { history, position: 0, sent_ms: 0, acknowledged_ms: 0 });
    }
    let restored = ledger.add_history(Role::Copy, Some(0), ledger.owed());
    let mut broken = |read: Numbers| ledger.judge(restored, &read).err().map(|violation| violation.rule);
    assert_eq!(broken([0, 7].into()), None, "a send without a response may have been stored");
    assert_eq!(broken([7].into()), Some(Rule::Loss));
    assert_eq!(broken([0, 1].into()), Some(Rule::History));
}

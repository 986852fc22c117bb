//! Decides which replicas move. It keeps no state, so the plan after an interruption is the rest of the earlier one.
//!
//! A move adds a replica, and then removes one. A group with an even number of replicas is therefore between the two steps.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::Serialize;

/// The smallest group that keeps a majority without the replica that leaves.
const REPLICAS_MIN: usize = 3;

#[derive(Debug, Clone)]
pub(crate) enum Goal {
    /// These hosts get their share of the replicas.
    Add(Vec<String>),
    /// The replicas of `host` move to `to`, or else to the other hosts.
    Empty { host: String, to: Option<String> },
    /// The replicas of this host continue with empty stores.
    Rejoin(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) name: String,
    /// The voters, and the learners that become voters.
    pub(super) replicas: Vec<Replica>,
    pub(super) standbys: Vec<Replica>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Replica {
    pub(super) host: String,
    pub(super) zone: Option<String>,
    pub(super) is_leader: bool,
    pub(super) is_in_maintenance: bool,
    /// Why it is not a healthy member.
    pub(super) problem: Option<String>,
}

/// With the same host twice, the replica rejoins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Move {
    pub(crate) group: String,
    pub(crate) from: Option<String>,
    pub(crate) to: Option<String>,
}

impl Group {
    fn on(&self, host: &str) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.host == host)
    }

    fn all(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().chain(&self.standbys)
    }

    fn has(&self, host: &str) -> bool {
        self.all().any(|replica| replica.host == host)
    }

    fn is_moving(&self) -> bool {
        self.replicas.len().is_multiple_of(2)
    }

    /// Returns the most replicas that one zone has after a move.
    fn crowding(&self, from: Option<&str>, to_zone: Option<&str>) -> usize {
        let staying = self.replicas.iter().filter(|replica| Some(&*replica.host) != from);
        let zones = Vec::from_iter(staying.filter_map(|replica| replica.zone.as_deref()).chain(to_zone));
        zones.iter().map(|zone| zones.iter().filter(|other| *other == zone).count()).max().unwrap_or(0)
    }
}

/// Returns the moves in their order. A group takes its moves one at a time.
pub(super) fn plan(groups: &[Group], goal: &Goal) -> Result<Vec<Move>, String> {
    let mut planner = Planner { groups: groups.to_vec(), moves: Vec::new() };
    match goal {
        Goal::Add(hosts) => planner.add(hosts),
        Goal::Empty { host, to } => planner.empty(host, to.as_deref())?,
        Goal::Rejoin(host) => planner.rejoin(host),
    }
    Ok(planner.moves)
}

struct Planner {
    /// As they are after `moves`.
    groups: Vec<Group>,
    moves: Vec<Move>,
}

impl Planner {
    fn on<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a Replica> {
        self.groups.iter().filter_map(move |group| group.on(host))
    }

    fn load(&self, host: &str) -> usize {
        self.on(host).count()
    }

    /// A host without replicas has no known zone.
    fn zone<'a>(&'a self, host: &'a str) -> Option<&'a str> {
        self.on(host).find_map(|replica| replica.zone.as_deref())
    }

    fn push(&mut self, index: usize, from: Option<String>, to: Option<String>) {
        let zone = to.as_deref().and_then(|to| self.zone(to)).map(str::to_owned);
        let group = &mut self.groups[index];
        group.replicas.retain(|replica| Some(&replica.host) != from.as_ref());
        group.replicas.extend(to.clone().map(|host| Replica { host, zone, ..Replica::default() }));
        self.moves.push(Move { group: group.name.clone(), from, to });
    }

    fn add(&mut self, hosts: &[String]) {
        for index in 0..self.groups.len() {
            let group = &self.groups[index];
            if group.is_moving()
                && group.replicas.len() > REPLICAS_MIN
                && hosts.iter().any(|host| group.on(host).is_some())
            {
                let old = group.replicas.iter().filter(|replica| !hosts.contains(&replica.host));
                let leaving = old.min_by_key(|it| {
                    let crowding = group.crowding(Some(&it.host), None);
                    (!it.is_in_maintenance, crowding, Reverse(self.load(&it.host)), it.is_leader)
                });
                if let Some(host) = leaving.map(|replica| replica.host.clone()) {
                    self.push(index, Some(host), None);
                }
            }
        }
        while let Some((index, from, to)) = self.best_move_to(hosts) {
            self.push(index, Some(from), Some(to));
        }
    }

    /// Returns a move that evens out the hosts, and concentrates no group in a zone. Followers move first, which no client notices.
    fn best_move_to(&self, hosts: &[String]) -> Option<(usize, String, String)> {
        let mut candidates = Vec::new();
        for (index, group) in self.groups.iter().enumerate() {
            if group.is_moving() || group.replicas.len() < REPLICAS_MIN {
                continue;
            }
            let earlier = self.moves.iter().filter(|earlier| earlier.group == group.name).count();
            for to in hosts.iter().filter(|host| !group.has(host)) {
                for from in group.replicas.iter().filter(|replica| !hosts.contains(&replica.host)) {
                    let (target, source) = (self.load(to), self.load(&from.host));
                    let crowding = group.crowding(Some(&from.host), self.zone(to));
                    if source >= target + 2 && crowding <= group.crowding(None, None).max(1) {
                        candidates.push((
                            (target, Reverse(source), earlier, from.is_leader),
                            (index, &from.host, to),
                        ));
                    }
                }
            }
        }
        candidates.into_iter().min().map(|(_, (index, from, to))| (index, from.clone(), to.clone()))
    }

    fn empty(&mut self, host: &str, to: Option<&str>) -> Result<(), String> {
        for index in 0..self.groups.len() {
            let group = &self.groups[index];
            let name = &group.name;
            if !group.has(host) {
                continue;
            }
            if group.on(host).is_none() {
                return Err(format!(
                    "{host} has a standby of {name}; move it with addPeer --standby and removePeer"
                ));
            }
            if group.replicas.len() < REPLICAS_MIN {
                return Err(format!(
                    "{name} has fewer than {REPLICAS_MIN} replicas; move it with addPeer and removePeer"
                ));
            }
            let to = match to {
                _ if group.is_moving() => None,
                Some(to) if group.has(to) => {
                    return Err(format!("{to} already has a replica of {name}; name a new host, or run retireHost"));
                }
                Some(to) => Some(to.to_owned()),
                None => Some(self.best_host_for(group, host).ok_or_else(|| {
                    format!("every other host already has a replica of {name}; run replaceHost --with NEW_HOST instead")
                })?),
            };
            self.push(index, Some(host.to_owned()), to);
        }
        Ok(())
    }

    fn best_host_for(&self, group: &Group, from: &str) -> Option<String> {
        let hosts =
            BTreeSet::from_iter(self.groups.iter().flat_map(|group| &group.replicas).map(|it| &it.host));
        let best = hosts.into_iter().filter(|host| !group.has(host)).min_by_key(|host| {
            let is_unavailable =
                self.on(host).all(|replica| replica.problem.is_some() || replica.is_in_maintenance);
            (is_unavailable, group.crowding(Some(from), self.zone(host)), self.load(host))
        });
        best.cloned()
    }

    /// The leader removes a lost store before it adds the empty one, so an interruption can leave a group without the host.
    fn rejoin(&mut self, host: &str) {
        for group in &self.groups {
            let from = match group.all().find(|replica| replica.host == host) {
                Some(replica) if replica.problem.is_some() => Some(host.to_owned()),
                None if group.is_moving() => None,
                _ => continue,
            };
            self.moves.push(Move { group: group.name.clone(), from, to: Some(host.to_owned()) });
        }
    }
}

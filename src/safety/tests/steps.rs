//! The steps of a modelled group: Raft as openraft runs it, the faults, and Quorate's recovery. Each returns `None` if it cannot happen.

use super::log::{Log, Membership, Stores};
use super::state::{Election, Group, IDS, Promise, Store, bit, each, named};
use crate::{Act, LogId, Rule, objections};

/// Says which rule is removed, and for which acts.
pub(super) type Waiver = fn(Rule, Act) -> bool;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Campaign(usize),
    /// The leader of an election transfers leadership to a store.
    Transfer(usize, usize),
    /// A store receives the vote request of an election.
    Vote(usize, usize),
    Win(usize),
    Write(usize),
    /// The leader of an election adds a store as a learner, or promotes it.
    Add(usize, usize),
    Remove(usize, usize),
    /// A store receives the next entry, or a heartbeat, from the leader of an election.
    Append(usize, usize),
    Fault(usize, Fault),
    /// A store with a truncated tail, or a reverted one, gets responses from these stores.
    Survey(usize, Stores),
    /// A store sets its log aside after a response from another.
    Rebuild(usize, usize),
    Lift(usize),
    ExpireGrant(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Restart,
    /// Recovery truncates the log to a length. The saved commit index may be lost too.
    Truncate {
        len: usize,
        keeps_commit: bool,
    },
    Corrupt,
    LoseSegments,
    LoseDisk,
    /// The log is shorter, and nothing shows it: an old image that no survivor can recognize, or a power failure without `SYNC_FLUSH`.
    Revert {
        len: usize,
    },
    /// The store returns to when its log had this length, with the vote of that time. The others have seen it later.
    OldImage {
        len: usize,
    },
    PromoteByForce,
}

/// One step in progress.
pub(super) struct Run {
    pub(super) group: Group,
    pub(super) waiver: Waiver,
    pub(super) has_leases: bool,
}

fn ensure(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn spend(count: &mut u8) -> Option<()> {
    *count = count.checked_sub(1)?;
    Some(())
}

impl Run {
    pub(super) fn take(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Campaign(store) => self.campaign(store),
            Step::Transfer(election, to) => self.transfer(election, to),
            Step::Vote(election, store) => self.vote(election, store),
            Step::Win(election) => self.win(election),
            Step::Write(election) => self.write(election),
            Step::Add(election, store) => self.add(election, store),
            Step::Remove(election, store) => self.remove(election, store),
            Step::Append(election, store) => self.append(election, store),
            Step::Fault(store, fault) => self.fault(store, fault),
            Step::Survey(store, responding) => self.survey(store, responding),
            Step::Rebuild(store, source) => self.rebuild(store, source),
            Step::Lift(store) => self.lift(store),
            Step::ExpireGrant(store) => {
                let store = &mut self.group.stores[store];
                store.has_restarted = false;
                store.grant.take().map(drop)
            }
        }
    }

    /// Asks the production function.
    fn may(&self, store: usize, act: Act) -> Option<()> {
        let replica = self.group.stores[store].replica(store);
        ensure(objections(&replica, act).all(|rule| (self.waiver)(rule, act)))
    }

    fn receives(&self, store: usize, addressee: usize, sender: usize) -> Option<()> {
        let Group { stores, fenced, .. } = &self.group;
        ensure(stores[store].runs() && IDS[store] != IDS[sender])?;
        let applied = stores[sender].applied();
        let names_former_incarnation = applied.membership().members & bit(sender) != 0
            && self.group.is_former(&applied)
            && stores[store].log.membership().members & bit(sender) == 0;
        let is_sender_fenced = !self.group.is_former(&stores[store].applied())
            && (fenced & bit(sender) != 0 || names_former_incarnation);
        self.may(store, Act::Respond { addressee: Some(addressee as u128), is_sender_fenced })
    }

    /// openraft withholds a vote during a lease that it remembers.
    fn is_leased(&self, store: usize) -> bool {
        let store = &self.group.stores[store];
        store.grant.is_some() && !store.has_restarted
    }

    fn campaign(&mut self, store: usize) -> Option<()> {
        let own = self.group.stores[store];
        let mut memberships = own.log.memberships().map(|(_, membership)| membership);
        let last_two = [memberships.next(), memberships.next()].map(Option::unwrap_or_default);
        // openraft looks only at the ID.
        let is_voter = |it: &Membership| named(*it, store).is_some_and(|member| it.voters & bit(member) != 0);
        ensure(own.runs() && last_two.iter().any(is_voter) && !self.is_leased(store))?;
        self.may(store, Act::Campaign { named: last_two.map(|it| named(it, store).map(|it| it as u128)) })?;
        self.start_election(store)
    }

    fn transfer(&mut self, election: usize, to: usize) -> Option<()> {
        let Election { candidate, log, term, .. } = self.leading(election)?;
        let target = self.group.stores[to];
        self.receives(to, to, candidate)?;
        ensure(!self.has_leases && log.membership().voters & bit(to) != 0)?;
        ensure(target.term == term && target.log.last() >= log.last())?;
        self.group.step_down(candidate);
        self.start_election(to)
    }

    fn start_election(&mut self, candidate: usize) -> Option<()> {
        spend(&mut self.group.budget.elections)?;
        self.group.step_down(candidate);
        let own = &mut self.group.stores[candidate];
        (own.term, own.voted_for) = (own.term + 1, Some(IDS[candidate]));
        let Store { term, log, .. } = *own;
        self.group.elections.push(Election {
            term,
            candidate,
            log,
            start: log.len(),
            votes: named(log.membership(), candidate).map_or(0, bit),
            is_active: true,
            is_former: self.group.is_former(&log),
            ..Election::default()
        });
        Some(())
    }

    fn vote(&mut self, election: usize, store: usize) -> Option<()> {
        let Election { term, candidate, mut log, start, .. } = self.group.elections[election];
        log.truncate(start);
        let addressee =
            named(log.membership(), store).filter(|it| log.membership().voters & bit(*it) != 0)?;
        self.receives(store, addressee, candidate)?;
        self.may(store, Act::Vote { last: log.last() })?;
        let own = self.group.stores[store];
        let is_free = own.term < term || (own.term == term && own.voted_for == Some(IDS[candidate]));
        ensure(is_free && log.last() >= own.log.last() && !self.is_leased(store))?;
        self.follow(store, term, candidate);
        let election = &mut self.group.elections[election];
        if election.is_active && !election.is_won {
            election.votes |= bit(addressee);
        }
        Some(())
    }

    fn follow(&mut self, store: usize, term: u8, leader: usize) {
        self.group.step_down(store);
        let own = &mut self.group.stores[store];
        (own.term, own.voted_for) = (term, Some(IDS[leader]));
    }

    fn win(&mut self, number: usize) -> Option<()> {
        self.may(self.group.elections[number].candidate, Act::CountVote)?;
        let election = &mut self.group.elections[number];
        ensure(
            election.is_active && !election.is_won && election.log.membership().is_majority(election.votes),
        )?;
        (election.is_won, election.votes) = (true, 0);
        let leader = election.candidate;
        if self.group.stores[leader].lacks_segments && self.serves(leader).is_some() {
            self.group.broken = Some(Promise::WholeLog);
        }
        self.propose(number, None);
        Some(())
    }

    fn serves(&self, store: usize) -> Option<()> {
        self.may(store, Act::Lead { lacks_segments: self.group.stores[store].lacks_segments })
    }

    fn leading(&self, election: usize) -> Option<Election> {
        Some(self.group.elections[election]).filter(|it| it.is_active && it.is_won)
    }

    fn write(&mut self, election: usize) -> Option<()> {
        self.serves(self.leading(election)?.candidate)?;
        spend(&mut self.group.budget.writes)?;
        self.propose(election, None);
        Some(())
    }

    fn add(&mut self, election: usize, store: usize) -> Option<()> {
        let Election { log, matched, is_former, .. } = self.leading(election)?;
        let (index, Membership { voters, members }) = log.memberships().next()?;
        // An operator gives a store to one of the two groups.
        let mut of_other_group = self.group.elections.iter().filter(|it| it.is_former != is_former);
        ensure(of_other_group.all(|it| it.log.membership().members & bit(store) == 0))?;
        ensure((is_former || self.group.fenced & bit(store) == 0) && self.group.stores[store].runs())?;
        match named(log.membership(), store) {
            None => self.change(election, Membership { voters, members: members | bit(store) }),
            Some(member) => {
                ensure(member == store && voters & bit(store) == 0 && usize::from(matched[store]) > index)?;
                self.change(election, Membership { voters: voters | bit(store), members })
            }
        }
    }

    fn remove(&mut self, election: usize, store: usize) -> Option<()> {
        let Election { log, candidate, .. } = self.leading(election)?;
        let Membership { voters, members } = log.membership();
        ensure(members & bit(store) != 0 && store != candidate && voters != bit(store))?;
        self.change(election, Membership { voters: voters & !bit(store), members: members & !bit(store) })?;
        self.group.elections[election].matched[store] = 0;
        Some(())
    }

    fn change(&mut self, election: usize, membership: Membership) -> Option<()> {
        let Election { log, candidate, start, committed, .. } = self.leading(election)?;
        self.serves(candidate)?;
        ensure(committed > start && committed > log.memberships().next()?.0)?;
        spend(&mut self.group.budget.changes)?;
        // The leader saves an image first.
        self.group.stores[candidate].imaged = committed;
        self.propose(election, Some(membership));
        Some(())
    }

    fn propose(&mut self, number: usize, change: Option<Membership>) {
        let election = &mut self.group.elections[number];
        election.log.push(election.term, election.candidate, change);
        let leader = &mut self.group.stores[election.candidate];
        leader.log = election.log;
        if leader.is_diverged {
            self.group.broken = Some(Promise::Stops);
        }
        self.commit(number);
    }

    fn commit(&mut self, number: usize) {
        let election = &mut self.group.elections[number];
        let (membership, leader) = (election.log.membership(), election.candidate);
        let is_committed = |len: &usize| {
            let others = each(!0).filter(|store| usize::from(election.matched[*store]) >= *len);
            membership.is_majority(others.chain(named(membership, leader)).fold(0, |all, it| all | bit(it)))
        };
        if let Some(len) = (election.start + 1..=election.log.len()).rev().find(is_committed) {
            election.committed = election.committed.max(len);
            self.group.stores[leader].committed = election.committed;
        }
    }

    fn append(&mut self, number: usize, store: usize) -> Option<()> {
        let Election { term, candidate, log, start, committed, is_won, is_active, .. } =
            self.group.elections[number];
        let own = self.group.stores[store];
        ensure(is_won && term >= own.term)?;
        // openraft takes every committed index for a match.
        let matching = own.log.matching(&log).max(own.committed).min(log.len());
        let (addressee, sent) = addressee_of(&log, start, store, matching)?;
        self.receives(store, addressee, candidate)?;
        let len = sent.min(matching + 1);
        let nearest = own.committed.clamp(1, len) - 1;
        let lacks_committed = len >= own.committed && !log.has(&own.log, own.committed);
        let follow =
            Act::Follow { term: term.into(), entry: log.id(nearest), is_crc_different: lacks_committed };
        if self.may(store, follow).is_none() {
            self.group.stores[store].is_diverged = true;
            return Some(());
        }
        if lacks_committed {
            self.group.broken = Some(Promise::KeepsCommitted);
        }
        self.follow(store, term, candidate);
        let own = &mut self.group.stores[store];
        if len > matching {
            own.log.copy_entry(&log, matching);
        }
        own.committed = own.committed.max(committed.min(len));
        if self.has_leases {
            (own.grant, own.has_restarted) = (Some(number), false);
        }
        if is_active && log.membership().members & bit(addressee) != 0 {
            // It never decreases, so it includes acknowledgements that arrive after the store has lost their entries.
            let matched = &mut self.group.elections[number].matched[addressee];
            *matched = (*matched).max(u8::try_from(len).unwrap());
            self.commit(number);
        }
        Some(())
    }

    fn fault(&mut self, store: usize, fault: Fault) -> Option<()> {
        let before = self.group.stores[store];
        ensure(before.runs() && before.log.len() > 0)?;
        spend(&mut self.group.budget.faults)?;
        let was_leader = self.group.led_by(store).is_some();
        self.group.step_down(store);
        let own = &mut self.group.stores[store];
        match fault {
            Fault::Restart => own.has_restarted = own.grant.is_some(),
            Fault::Truncate { len, keeps_commit } => {
                ensure(len < own.log.len())?;
                let known = if keeps_commit { own.committed } else { own.imaged };
                own.barrier = own.barrier.max(own.log.end_of(known).filter(|_| known > len));
                own.tail_bound = Some(LogId { term: own.term.into(), index: u64::MAX });
                own.log.truncate(len);
                (own.committed, own.imaged) = (known.min(len), own.imaged.min(len));
            }
            Fault::Corrupt => own.is_corrupt = true,
            Fault::LoseSegments => own.lacks_segments = true,
            Fault::LoseDisk => own.is_lost = true,
            Fault::Revert { len } => {
                ensure(len < own.log.len())?;
                own.log.truncate(len);
                (own.committed, own.imaged) = (own.committed.min(len), own.imaged.min(len));
                self.group.has_silent_loss = true;
            }
            Fault::OldImage { len } => {
                own.log.truncate(len);
                (own.term, own.is_reverted) = (u8::try_from(own.log.last()?.term).unwrap(), true);
                (own.voted_for, own.barrier, own.tail_bound) = (None, None, None);
                (own.committed, own.imaged) = (own.committed.min(len), own.imaged.min(len));
                // No rule can recall an election that all of its voters have forgotten.
                let Group { stores, elections, .. } = &self.group;
                let is_remembered = |it: &Election| stores.iter().any(|store| store.term >= it.term);
                let had_majority = |it: &&Election| it.log.membership().is_majority(it.votes) || it.is_won;
                ensure(elections.iter().filter(had_majority).all(is_remembered))?;
            }
            Fault::PromoteByForce => {
                ensure(!was_leader && own.barrier.is_none() && self.group.fenced == 0)?;
                self.promote_by_force(store);
            }
        }
        // No rule can keep an entry whose only copy among the voters is destroyed. The earlier rebuilds must have left one, though.
        let is_damage = matches!(
            fault,
            Fault::Truncate { .. } | Fault::OldImage { .. } | Fault::Corrupt | Fault::LoseDisk
        );
        let had_copies = fault == Fault::LoseDisk && self.is_only_damage(store);
        ensure(!is_damage || had_copies || self.has_copies_on_voters())
    }

    fn has_copies_on_voters(&self) -> bool {
        let Group { stores, elections, .. } = &self.group;
        elections.iter().all(|Election { log, committed, .. }| {
            each(log.membership().voters).any(|it| stores[it].runs() && stores[it].log.has(log, *committed))
        })
    }

    /// Returns whether the group has several voters, and no other store has lost entries by a fault.
    fn is_only_damage(&self, store: usize) -> bool {
        let is_intact = |it: &Store| it.runs() && it.tail_bound.is_none() && !it.is_reverted;
        self.group.stores[store].log.membership().voters.count_ones() > 1
            && each(!bit(store)).all(|other| is_intact(&self.group.stores[other]))
    }

    fn promote_by_force(&mut self, store: usize) {
        let own = &mut self.group.stores[store];
        self.group.fenced = (own.applied().membership().members | own.log.membership().members) & !bit(store);
        (own.term, own.voted_for) = (own.term + 1, None);
        own.log.push(own.term, store, Some(Membership { voters: bit(store), members: bit(store) }));
        (own.committed, own.imaged) = (own.log.len(), own.log.len());
        self.group.elections.iter_mut().for_each(|election| election.is_former = true);
        let Store { term, log, committed, .. } = *own;
        self.group.refounded = log;
        let (start, is_won) = (log.len(), true);
        self.group.elections.push(Election {
            term,
            candidate: store,
            log,
            start,
            committed,
            is_won,
            ..Election::default()
        });
    }

    /// Follows the longest log that it finds to the members of that log, as `recovery/survey.rs` does.
    fn survey(&mut self, store: usize, responding: Stores) -> Option<()> {
        let Group { stores, .. } = &self.group;
        ensure(stores[store].runs() && each(responding).all(|other| stores[other].runs()))?;
        let (responding, mut furthest) = (responding | bit(store), stores[store].log);
        let is_trusted = |other: &usize| {
            let term = self.group.led_by(*other).map_or(0, |_| stores[*other].term);
            self.may(store, Act::TrustLeader { term: term.into() }).is_some()
        };
        let bound = loop {
            let Membership { voters, members } = furthest.membership();
            // It also asks `dLegerPeers`, which can list any store.
            let asked = responding
                & if members == 0 || furthest.last() < stores[store].barrier { !0 } else { members };
            if let Some(leader) = each(asked & !bit(store)).find(is_trusted) {
                break stores[leader].log.last();
            }
            match each(asked).map(|other| stores[other].log).max_by_key(Log::last) {
                Some(longer) if longer.last() > furthest.last() => furthest = longer,
                _ => {
                    let count = |stores: Stores| stores.count_ones() as usize;
                    let silent = members & !responding & !named(furthest.membership(), store).map_or(0, bit);
                    let (silent_voters, silent_learners) = (count(silent & voters), count(silent & !voters));
                    let furthest = furthest.last();
                    ensure(members != 0)?;
                    self.may(
                        store,
                        Act::TrustMembers { furthest, voters: count(voters), silent_voters, silent_learners },
                    )?;
                    break furthest;
                }
            }
        };
        let term = each(responding).map(|other| stores[other].term).max()?;
        let own = &mut self.group.stores[store];
        own.tail_bound = own.tail_bound.min(bound);
        if std::mem::take(&mut own.is_reverted) {
            own.barrier = own.barrier.max(bound.filter(|_| bound > own.log.last()));
            if own.term < term {
                (own.term, own.voted_for) = (term, None);
            }
        }
        Some(())
    }

    fn rebuild(&mut self, store: usize, source: usize) -> Option<()> {
        let Group { stores, .. } = &self.group;
        let (own, leader) = (stores[store], stores[source]);
        ensure(store != source && leader.runs() && leader.log.membership().members & bit(store) != 0)?;
        ensure(
            own.is_corrupt
                || (own.lacks_segments && own.runs() && own.barrier.is_none() && own.tail_bound.is_none()),
        )?;
        let has_all = |other: &usize| {
            let other = &stores[*other];
            other.runs() && !other.lacks_segments && other.log.last() >= own.log.last()
        };
        let copies = each(!bit(store)).filter(has_all).fold(0, |all, other| all | bit(other));
        let leader_has_committed = leader.log.has(&own.log, own.committed);
        let leader_term = self.group.led_by(source).map_or(0, |_| leader.term.into());
        let is_needed = !own.is_corrupt && !own.log.membership().is_majority(copies);
        self.may(store, Act::Discard { leader_term, leader_has_committed, is_needed })?;
        if !leader_has_committed {
            self.group.broken = Some(Promise::KeepsCommitted);
        }
        self.group.step_down(store);
        // The end of a corrupt log is unknown.
        let barrier = own.barrier.max(if own.is_corrupt { leader.log.last() } else { own.log.last() });
        let Store { term, voted_for, tail_bound, .. } = own;
        self.group.stores[store] = Store { term, voted_for, barrier, tail_bound, ..Store::default() };
        Some(())
    }

    fn lift(&mut self, store: usize) -> Option<()> {
        let own = self.group.stores[store];
        ensure(own.runs())?;
        if self.may(store, Act::LiftBarrier { applied: own.log.end_of(own.committed) }).is_some() {
            self.group.stores[store].barrier = None;
        }
        if self.may(store, Act::LiftTailBound { last: own.log.last() }).is_some() {
            self.group.stores[store].tail_bound = None;
        }
        Some(())
    }
}

/// Returns the member to which a leader last sent requests under the ID of `store`, and how long its log was then. It has sent the
/// entries that match, and the leader's log had `start` entries when it campaigned.
fn addressee_of(log: &Log, start: usize, store: usize, matching: usize) -> Option<(usize, usize)> {
    let mut len = log.len();
    let mut found = None;
    for (index, membership) in log.memberships() {
        match named(membership, store) {
            _ if len <= start || len < matching => break,
            Some(member) if member == store => return Some((member, len)),
            member => found = found.or(member.map(|member| (member, len))),
        }
        len = index;
    }
    found
}

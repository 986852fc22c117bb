//! Names the cause of a group's lag in one queue, as far as there is evidence for it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::message::Record;
use quorate_base::model::{Group, Perm, QueueOffset, Topic, lite};
use quorate_protocol::remoting::body::{LagCause, ProcessQueue, Refusal, RunningInfo};

use super::members::{self, Lagging, Members};
use super::watch::{Finding, Holding, Report, Watch, Watched, Who};
use crate::clients::selectors::Selector;
use crate::clients::subscriptions;
use crate::consume::numbers::unsigned;
use crate::consume::pop::retry_topics;
use crate::consume::rivals;
use crate::consume::wanted::{self, Search};
use crate::lite::binding;
use crate::manage::admin::Admin;
use crate::manage::group_totals;

/// A client repeats a rejected request at least with each heartbeat.
const REFUSAL_LASTS_MS: i64 = 45_000;
/// A consumer renews its locks every 20 s.
const RENEWAL_MISSED_MS: i64 = 25_000;

#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) cause: LagCause,
    pub(super) reason: String,
    pub(super) is_watching: bool,
    pub(super) paused_topic: Option<Topic>,
    pub(super) blame: Option<Blame>,
}

/// The messages of which one blocks a queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct Blame {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) batch_size: Option<u64>,
    pub(super) can_skip: bool,
    pub(super) needs_restart: bool,
}

fn verdict(cause: LagCause, reason: impl Into<String>) -> Verdict {
    Verdict { cause, reason: reason.into(), is_watching: false, paused_topic: None, blame: None }
}

fn watching() -> Verdict {
    Verdict {
        is_watching: true,
        ..verdict(LagCause::Unknown, "the broker has not watched the consumers for long enough")
    }
}

/// The member that has a queue.
#[derive(Clone, Copy)]
pub(super) struct Holder<'a> {
    pub(super) client_id: Option<&'a str>,
    holding: &'a Holding,
    watch: &'a Watch,
    /// The report of a remoting member.
    info: Option<(&'a RunningInfo, &'a ProcessQueue)>,
}

impl Holder<'_> {
    fn name(&self) -> String {
        self.client_id.map_or_else(|| "a consumer".into(), |id| format!("client {id}"))
    }
}

/// The evidence about one group.
pub(super) struct Judge<'a> {
    pub(super) members: Members<'a>,
    pub(super) reports: &'a BTreeMap<Who, Report>,
    pub(super) watched: &'a Watched,
    /// The quota that has delayed the reads of a group in a topic.
    pub(super) delayed: &'a BTreeMap<(Group, Topic), String>,
    pub(super) refusals: &'a [Refusal],
    pub(super) after_ms: i64,
}

impl Judge<'_> {
    pub(super) fn holder(&self, queue: &Lagging) -> Option<Holder<'_>> {
        let holders = self.reports.iter().filter_map(|(who, report)| {
            let client_id = match who {
                Who::Client(id) => Some(id.as_str()),
                Who::Unnamed => None,
                Who::Offsets => return None,
            };
            let info = client_id.and_then(|id| self.members.infos.get(id)?.as_ref());
            let info = info.and_then(|info| Some((info, info.mq_table.get(&queue.name)?)));
            Some(Holder {
                client_id,
                holding: report.queues.get(&queue.name)?,
                watch: self.watched.get(who)?,
                info,
            })
        });
        holders.min_by_key(|holder| holder.holding.first.unwrap_or(u64::MAX))
    }

    /// Returns how many messages of a queue the consumers have, unless one of them has not told.
    pub(super) fn fetched(&self, queue: &Lagging) -> Option<u64> {
        let held = self.holder(queue).map(|holder| holder.holding.count);
        match self.is_popped(queue) {
            true => Some(held.unwrap_or(0).max(queue.unacked)),
            false => held.or(self.have_all_reported().then_some(0)),
        }
    }

    fn have_all_reported(&self) -> bool {
        let Members { admin, group, infos, .. } = self.members;
        let has_reported = |id: &String| infos.get(id).is_some_and(Option::is_some);
        admin
            .clients
            .consumers(group)
            .is_none_or(|group| group.members.values().all(|it| has_reported(&it.client_id)))
    }

    fn is_popped(&self, queue: &Lagging) -> bool {
        let Members { admin, group, .. } = self.members;
        let has_only_sessions =
            || admin.clients.consumers(group).is_none() && !admin.clients.sessions.members(group).is_empty();
        admin.pop.is_popping(group, &queue.subscribed) || has_only_sessions()
    }

    /// Blocks on the disk.
    pub(super) fn judge(&self, queue: &Lagging) -> Verdict {
        let (Members { admin, group, .. }, holder) = (&self.members, self.holder(queue));
        let Admin { context, clients, .. } = admin;
        if let Some(restricted) = self.restriction(queue, holder) {
            return restricted;
        }
        let selectors = subscriptions::selectors(clients, group, &queue.subscribed, None);
        if let Some(absent) = self.absence(queue, holder, &selectors) {
            return self.refusal(queue).unwrap_or(absent);
        }
        let own = holder.and_then(|holder| members::selector(holder.info?.0, &queue.subscribed));
        let filters = match own {
            Some(own) if selectors.is_empty() => BTreeSet::from([own]),
            _ if queue.topic.is_light() => BTreeSet::new(),
            _ => selectors,
        };
        // A member's own offset is ahead of the committed one.
        let done = holder
            .and_then(|holder| Some(QueueOffset(unsigned(holder.info?.1.commit_offset))))
            .unwrap_or_default();
        let next = match holder.and_then(|holder| holder.holding.first) {
            Some(first) => Search::Found(QueueOffset(first)),
            None => wanted::first(context, (&queue.topic, queue.id), queue.head.max(done), &filters),
        };
        let age_ms =
            |offset| group_totals::age_ms(context, &(queue.topic.clone(), queue.id, offset)).unwrap_or(0);
        let is_old = match next {
            Search::Found(offset) => age_ms(offset) >= self.after_ms,
            Search::Incomplete => queue.age_ms >= self.after_ms,
            Search::Absent => false,
        };
        let held = holder
            .filter(|holder| is_old && holder.holding.first.is_some())
            .map(|holder| self.of_holder(queue, holder));
        match held {
            Some(held) if matches!(held.cause, LagCause::Blocked | LagCause::Stalled) => held,
            _ if let Some(reason) = self.disagreement(queue, &filters) => {
                verdict(LagCause::DifferingSubscriptions, reason)
            }
            _ if let Some(quota) = self.delayed.get(&((*group).clone(), queue.subscribed.clone())) => {
                verdict(LagCause::Throttled, quota)
            }
            Some(held) => held,
            None if is_old => {
                let is_certain = next != Search::Incomplete
                    && (!filters.is_empty() || holder.is_none() || queue.topic.is_retry());
                self.refusal(queue).unwrap_or_else(|| self.of_unheld(queue, holder, is_certain))
            }
            None => self.of_recent(queue, next == Search::Absent && done <= queue.head),
        }
    }

    fn restriction(&self, queue: &Lagging, holder: Option<Holder<'_>>) -> Option<Verdict> {
        let (Members { admin: Admin { context, .. }, group, .. }, topic) = (&self.members, &queue.subscribed);
        let groups = context.metadata.groups();
        let paused = |topic, reason: String| Verdict {
            paused_topic: Some(topic),
            ..verdict(LagCause::Paused, reason)
        };
        if groups.is_paused(group, topic) {
            return Some(paused(topic.clone(), "an operator has paused it".into()));
        }
        if *topic == Topic::retry_of(group)
            && holder.is_none_or(|holder| holder.holding.first.is_none())
            && let Ok(Some(bytes)) = tokio::runtime::Handle::current()
                .block_on(context.retained_record(topic, queue.id, queue.head))
            && let Ok(origin) = Record::decode(&bytes).map(|record| retry_topics::origin(&record, group))
            && groups.is_paused(group, &origin)
        {
            return Some(paused(
                origin.clone(),
                format!("the next retry is one of topic {origin}, which an operator has paused"),
            ));
        }
        let is_readable = |perm: u32| perm & Perm::READ.0.unsigned_abs() != 0;
        let restrictions = [
            (
                groups.get(group).is_some_and(|config| !config.consume_enable),
                "the group has consumeEnable=false",
            ),
            (!groups.is_readable(group, topic), "the group is forbidden to read this topic"),
            (
                context.topic(topic).is_ok_and(|config| !config.perm.readable()),
                "the topic has no read permission",
            ),
            (!is_readable(context.config().broker_permission), "brokerPermission forbids reads"),
        ];
        restrictions
            .into_iter()
            .find(|(applies, _)| *applies)
            .map(|(_, reason)| verdict(LagCause::Paused, reason))
    }

    /// Describes why no connected member can read a queue.
    fn absence(
        &self,
        queue: &Lagging,
        holder: Option<Holder<'_>>,
        selectors: &BTreeSet<Selector>,
    ) -> Option<Verdict> {
        let (Members { admin, group, .. }, subscribed) = (&self.members, &queue.subscribed);
        let Admin { context, clients, .. } = admin;
        let members = subscriptions::of_members(clients, group, subscribed);
        // POP consumers need no heartbeat, and read the retries of remoting consumers after the leader has moved them.
        let is_read = members.iter().any(|(_, subscription)| subscription.is_some())
            || !selectors.is_empty()
            || holder.is_some_and(|holder| holder.info.is_some())
            || admin.pop.is_popping(group, subscribed)
            || (subscribed.is_retry() && !clients.sessions.members(group).is_empty());
        let lacks_subscriber = lite::split(&queue.topic).is_some()
            && binding::of_group(context, group).is_some_and(|binding| !binding.is_wildcard)
            && context.metadata.lite_subscriptions().subscribers(group, &queue.topic).is_empty();
        // A pull consumer with assigned queues declares no subscription.
        let may_be_assigned =
            || !self.have_all_reported() && clients.consumers(group).is_some_and(|it| !it.are_push());
        if (!is_read && !may_be_assigned()) || lacks_subscriber {
            return Some(verdict(LagCause::NoConsumer, "no connected consumer subscribes to this topic"));
        }
        let (client_id, left_ms) = admin.locks.holder(context, group, &queue.name)?;
        if members.iter().any(|(member, _)| *member == client_id) {
            return None;
        }
        let (age_ms, seconds) = (context.config().lock_max_live_time.cast_signed() - left_ms, left_ms / 1000);
        // A live client may be registered at another replica only, for example just after a failover.
        Some(match age_ms >= RENEWAL_MISSED_MS {
            true => verdict(
                LagCause::StaleLock,
                format!("client {client_id} is not connected, and its lock expires in {seconds} s"),
            ),
            false => verdict(
                LagCause::Unknown,
                format!(
                    "client {client_id} has the lock, but is not registered at the leader; if it is gone, the lock expires in {seconds} s"
                ),
            ),
        })
    }

    fn refusal(&self, queue: &Lagging) -> Option<Verdict> {
        let is_own = |refusal: &&Refusal| {
            refusal.group.as_ref() == Some(self.members.group)
                && refusal.topic.as_ref().is_none_or(|topic| *topic == queue.subscribed)
                && refusal.age_ms < REFUSAL_LASTS_MS
        };
        let refusal = self
            .refusals
            .iter()
            .find(is_own)
            .filter(|_| !self.offsets().has_advanced(&queue.name, self.after_ms))?;
        Some(verdict(
            LagCause::Refused,
            format!("the broker rejects the client at {}: {}", refusal.address, refusal.reason),
        ))
    }

    fn offsets(&self) -> &Watch {
        &self.watched[&Who::Offsets]
    }

    /// Judges a queue whose oldest wanted message is with a member.
    fn of_holder(&self, queue: &Lagging, holder: Holder<'_>) -> Verdict {
        let name = holder.name();
        match holder.watch.assess(&queue.name, self.after_ms) {
            Finding::Undecided => watching(),
            Finding::Behind => verdict(
                LagCause::Unknown,
                format!(
                    "{name} takes the messages of one response in turn, and one of this or another queue holds it up"
                ),
            ),
            Finding::Progressing => verdict(
                LagCause::Slow,
                format!("{name} makes progress; speed it up, or add consumers and queues"),
            ),
            Finding::Stalled { for_ms } => {
                let (seconds, (messages, queues)) = (for_ms / 1000, holder.watch.load());
                let verb =
                    if holder.info.is_some_and(|(info, _)| !info.is_push()) { "polled" } else { "finished" };
                verdict(
                    LagCause::Stalled,
                    format!(
                        "{name} has {verb} no message for {seconds} s, and holds {messages} from {queues} queues"
                    ),
                )
            }
            Finding::Blocked { for_ms, has_peers } => {
                let blame = self.blame(queue, holder);
                let messages = match blame {
                    Blame { first, last, .. } if first == last => format!("the message at offset {first}"),
                    Blame { first, last, .. } => format!("a message at the offsets {first} to {last}"),
                };
                let others = if has_peers { "while it finishes others" } else { "and has no other to try" };
                let reason = format!("{name} has not finished {messages} for {} s, {others}", for_ms / 1000);
                Verdict { blame: Some(blame), ..verdict(LagCause::Blocked, reason) }
            }
        }
    }

    fn blame(&self, queue: &Lagging, holder: Holder<'_>) -> Blame {
        let (Members { admin, group, .. }, first) = (&self.members, holder.holding.first.unwrap_or_default());
        let Some((info, state)) = holder.info else {
            let held = admin.pop.held_in_order_at(group, (&queue.topic, queue.id), first);
            // A push consumer retries by itself, and its deliveries are renewed. The broker counts the attempts of others.
            let is_renewed =
                admin.clients.sessions.members(group).iter().any(|it| !it.data.renewed.is_empty());
            let needs_restart = is_renewed || held.is_none_or(|held| held.attempts == 0);
            return Blame {
                first,
                last: first,
                batch_size: Some(1),
                can_skip: held.is_some(),
                needs_restart,
            };
        };
        let last_held = members::span(state).map_or(first, |(_, last)| last);
        let batch = info.batch_size().zip(members::selector(info, &queue.topic));
        let batch_end = batch.map(|(size, selector)| {
            wanted::nth(&admin.context, (&queue.topic, queue.id), QueueOffset(first), &selector, size)
        });
        let last = match batch_end {
            _ if state.transaction_msg_count > 0 => unsigned(state.transaction_msg_max_offset),
            Some(Search::Found(end)) => end.0.min(last_held),
            _ => last_held,
        };
        // No skip ends the call of a listener.
        let needs_restart = !info.is_orderly() || state.transaction_msg_count > 0;
        Blame {
            first,
            last,
            batch_size: info.batch_size(),
            can_skip: first == last && first >= queue.head.0,
            needs_restart,
        }
    }

    /// Judges a queue whose oldest wanted message no member is known to have. Without `is_certain`, no filter may want it.
    fn of_unheld(&self, queue: &Lagging, holder: Option<Holder<'_>>, is_certain: bool) -> Verdict {
        let (Members { admin, group, .. }, offsets, after_ms) =
            (&self.members, self.offsets(), self.after_ms);
        let seconds = offsets.still_ms(&queue.name) / 1000;
        let is_still = offsets.still_ms(&queue.name) >= after_ms;
        let slow = || {
            verdict(LagCause::Slow, "the consumers make progress; speed them up, or add consumers and queues")
        };
        let unknown = |why: &str| {
            verdict(LagCause::Unknown, format!("the offset has not moved for {seconds} s, {why}"))
        };
        if self.is_popped(queue) {
            return match admin.stats.acked_ago_ms(group).is_some_and(|ms| ms <= after_ms) {
                true => slow(),
                false if is_still && is_certain => verdict(
                    LagCause::Unread,
                    format!("no member has received from this queue for {seconds} s"),
                ),
                false if offsets.silence_ms() >= after_ms => {
                    verdict(LagCause::Unknown, "the consumers acknowledge no message")
                }
                false => watching(),
            };
        }
        if offsets.has_advanced(&queue.name, after_ms) {
            return slow();
        }
        if let Some(holder) = holder {
            return match holder.watch.silence_ms() {
                _ if !is_still => watching(),
                _ if !is_certain => unknown("but the consumer's filter may exclude the remaining messages"),
                ms if ms >= after_ms => verdict(
                    LagCause::Stalled,
                    format!("{} has consumed no message for {} s", holder.name(), ms / 1000),
                ),
                _ => unknown(
                    "although its consumer works in other queues; it may have paused this one, or may not commit",
                ),
            };
        }
        let stored_ms = admin.context.clock.now_ms() - queue.age_ms;
        let is_unread = self.have_all_reported()
            || admin.stats.is_undelivered(group, (&queue.topic, queue.id), queue.head, stored_ms);
        let members = subscriptions::of_members(&admin.clients, group, &queue.subscribed);
        match members.iter().find(|(_, subscription)| subscription.is_none()) {
            Some((id, _)) if is_unread && members.iter().any(|(_, subscription)| subscription.is_some()) => {
                verdict(
                    LagCause::DifferingSubscriptions,
                    format!(
                        "the queue can be assigned to client {id}, which does not subscribe to this topic"
                    ),
                )
            }
            _ if !is_still => watching(),
            _ if is_unread => {
                verdict(LagCause::Unread, "no member reads this queue; check for equal client IDs")
            }
            _ => unknown("and a consumer does not report which messages it holds"),
        }
    }

    /// Judges a queue in which no wanted message has waited for long, apart from popped ones.
    fn of_recent(&self, queue: &Lagging, is_filtered: bool) -> Verdict {
        if queue.topic.is_retry() && queue.backlog == 0 {
            verdict(LagCause::Retrying, "failed messages wait for their next attempt")
        } else if queue.unacked > 0 && queue.age_ms >= self.after_ms {
            verdict(
                LagCause::Unknown,
                "messages are not acknowledged; a consumer has them, or they wait for their next attempt",
            )
        } else if is_filtered && queue.backlog > 0 && queue.unacked == 0 {
            verdict(LagCause::Filtered, "the group's filter excludes all remaining messages")
        } else {
            verdict(LagCause::Recent, "the messages are in flight, or have arrived recently")
        }
    }

    /// Describes the next message to deliver, if only some members want it.
    fn disagreement(&self, queue: &Lagging, selectors: &BTreeSet<Selector>) -> Option<String> {
        let (Members { admin, group, .. }, Lagging { topic, id, head, .. }) = (&self.members, queue);
        let pulled = admin.stats.pulled(group, topic, *id).filter(|_| !self.is_popped(queue));
        rivals::disagreement(&admin.context, selectors, (topic, *id), pulled.unwrap_or(*head).max(*head))
    }
}

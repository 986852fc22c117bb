//! Liveness and readiness.
//!
//! A broker is live until its store fails, which only a restart resolves. A leader is ready when it accepts writes. A
//! follower is ready when it has applied everything that was committed at the time of the probe, and has loaded its
//! pending messages. A replica without a leader is live but not ready, and so is a stalled one. Every probe of an unfit replica names the cause.

use std::time::Duration;

use quorate_replication::{CopyStatus, GroupStatus, ReplicaState, UnfitCause};

use crate::context::Context;
use crate::context::ha::Ha;
use crate::context::standing::{Act, Objection};

/// The time a follower may take to reach the commit index. Kubernetes probes time out after 1 s by default.
const CATCH_UP_MAX: Duration = Duration::from_millis(700);

/// Returns a status text, or the reason why the broker must be restarted.
pub(crate) fn live(context: &Context) -> Result<String, String> {
    with_fitness(context, store(context))
}

/// Returns the broker's role, or the reason why it is not ready.
pub(crate) async fn ready(context: &Context) -> Result<String, String> {
    // The other causes leave the replica able to serve reads, and often affect all replicas at once.
    let is_stalled = context.replication.unfit().is_some_and(|unfit| unfit.cause == UnfitCause::Stalled);
    with_fitness(context, if is_stalled { Err("stalled".into()) } else { role(context).await })
}

/// Succeeds only on a master, or on a leader that a majority still follows.
pub(crate) async fn leader(context: &Context) -> Result<String, String> {
    with_fitness(context, leadership(context).await)
}

fn with_fitness(context: &Context, state: Result<String, String>) -> Result<String, String> {
    let Some(unfit) = context.replication.unfit() else { return state };
    let extend = |text: String| format!("{text}; unfit to lead: {}", unfit.reason);
    state.map(extend).map_err(extend)
}

fn store(context: &Context) -> Result<String, String> {
    match context.store().failure() {
        Some(reason) => Err(format!("the store failed: {reason}")),
        None => Ok("alive".into()),
    }
}

fn check_owner(context: &Context) -> Result<(), String> {
    // A restored group serves the clients that know its address.
    let reason =
        context.objection(Act::Route).filter(|it| !matches!(it, Objection::Copy | Objection::Unadmitted));
    reason.map_or(Ok(()), |reason| Err(format!("the group is not routed: {reason}")))
}

async fn role(context: &Context) -> Result<String, String> {
    store(context)?;
    if let Ha::Slave(slave) = &context.ha {
        return of_slave(&slave.status());
    }
    let Some(status) = context.replication.status() else { return Ok("master".into()) };
    if context.is_standby() {
        let term = status.term;
        return status
            .leader
            .map(|_| format!("standby in term {term}"))
            .ok_or(format!("standby in term {term}, no known leader"));
    }
    check_owner(context)?;
    let serves = of_replica(&status)?;
    if serves == Serves::Reads {
        if let Some(records) = context.replication.loading() {
            return Err(format!(
                "follower in term {}, loading {records} records of pending messages",
                status.term
            ));
        }
        // Only the leader knows the current commit index; a follower's own view may be stale.
        match tokio::time::timeout(CATCH_UP_MAX, context.replication.read_barrier()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(format!("follower in term {}: {error}", status.term)),
            Err(_) => {
                return Err(format!(
                    "follower in term {}, applied index {} is still behind the commit index after {} ms",
                    status.term,
                    status.applied_index,
                    CATCH_UP_MAX.as_millis()
                ));
            }
        }
    }
    let role = if serves == Serves::Writes { "leader" } else { "follower" };
    Ok(format!("{role} in term {}", status.term))
}

async fn leadership(context: &Context) -> Result<String, String> {
    store(context)?;
    if context.is_slave() {
        return Err("slave".into());
    }
    let Some(status) = context.replication.status() else { return Ok("master".into()) };
    let term = status.term;
    if of_replica(&status)? == Serves::Reads {
        return Err(format!("follower in term {term}"));
    }
    check_owner(context)?;
    let replication = &context.replication;
    if replication.holds_lease()
        || matches!(tokio::time::timeout(CATCH_UP_MAX, replication.confirm_leader()).await, Ok(Ok(())))
    {
        return Ok(format!("leader in term {term}"));
    }
    Err(format!("leader in term {term}, not confirmed by a majority"))
}

/// A slave stays ready without its master, because that is when consumers read from it.
fn of_slave(status: &CopyStatus) -> Result<String, String> {
    match (&status.master, &status.trouble) {
        (Some(master), _) => Ok(format!("slave of {master}")),
        (None, trouble) if status.heard_ms > 0 => Ok(format!(
            "slave, disconnected from its master: {}",
            trouble.as_deref().unwrap_or("the connection closed")
        )),
        (None, trouble) => Err(match trouble {
            Some(trouble) => format!("slave, not replicating: {trouble}"),
            None => "slave, looking for its master".into(),
        }),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Serves {
    Writes,
    Reads,
}

fn of_replica(status: &GroupStatus) -> Result<Serves, String> {
    let term = status.term;
    match status.state {
        ReplicaState::Leader => Ok(Serves::Writes),
        ReplicaState::Follower if status.leader.is_some() => Ok(Serves::Reads),
        ReplicaState::Follower => Err(format!("follower in term {term}, no known leader")),
        ReplicaState::LeaderNotReady => Err(match status.quorum_age_ms {
            Some(ms) if ms > 0 => {
                format!("leader in term {term}, a majority last responded {ms} ms ago")
            }
            _ => format!("elected in term {term}, no entry of this term is applied yet"),
        }),
        ReplicaState::Candidate => Err(format!("candidate in term {term}, no leader")),
        ReplicaState::Learner => Err(format!(
            "learner in term {term}, catching up: applied index {}, not a voter yet",
            status.applied_index
        )),
        ReplicaState::Outside => Err(match &status.outside_reason {
            Some(reason) => format!("not participating in its Raft group: {reason}"),
            None => "not participating in its Raft group".into(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::model::{LogIndex, PhysicalOffset, Term};

    use super::*;

    fn status(state: ReplicaState) -> GroupStatus {
        GroupStatus {
            group: "broker-a".into(),
            id: 2,
            state,
            outside_reason: None,
            term: Term(3),
            leader: Some(1),
            leader_address: None,
            first_index: LogIndex(1),
            last_index: LogIndex(9),
            committed_index: LogIndex(9),
            applied_index: LogIndex(8),
            snapshot_index: None,
            log_min: PhysicalOffset(0),
            log_end: PhysicalOffset(0),
            quorum_age_ms: None,
            leader_changes: 0,
            members: Vec::new(),
        }
    }

    #[test]
    fn a_slave_serves_once_it_has_copied_something() {
        let status = |master: Option<&str>, heard_ms, trouble: Option<&str>| CopyStatus {
            master: master.map(str::to_owned),
            heard_ms,
            trouble: trouble.map(str::to_owned),
            ..CopyStatus::default()
        };
        assert_eq!(of_slave(&status(Some("m"), 5, None)), Ok("slave of m".into()));
        assert_eq!(
            of_slave(&status(None, 5, Some("gone"))),
            Ok("slave, disconnected from its master: gone".into())
        );
        assert_eq!(of_slave(&status(None, 0, Some("other"))), Err("slave, not replicating: other".into()));
        assert!(of_slave(&status(None, 0, None)).is_err());
    }

    #[test]
    fn only_leaders_and_followers_of_a_leader_serve() {
        assert_eq!(of_replica(&status(ReplicaState::Leader)), Ok(Serves::Writes));
        assert_eq!(of_replica(&status(ReplicaState::Follower)), Ok(Serves::Reads));
        let refused = |status: GroupStatus| of_replica(&status).unwrap_err();
        let alone = GroupStatus { leader: None, ..status(ReplicaState::Follower) };
        assert_eq!(refused(alone), "follower in term 3, no known leader");
        let silent = GroupStatus { quorum_age_ms: Some(900), ..status(ReplicaState::LeaderNotReady) };
        assert_eq!(refused(silent), "leader in term 3, a majority last responded 900 ms ago");
        assert_eq!(
            refused(status(ReplicaState::LeaderNotReady)),
            "elected in term 3, no entry of this term is applied yet"
        );
        assert_eq!(refused(status(ReplicaState::Candidate)), "candidate in term 3, no leader");
        assert_eq!(
            refused(status(ReplicaState::Learner)),
            "learner in term 3, catching up: applied index 8, not a voter yet"
        );
        let outside =
            GroupStatus { outside_reason: Some("its disk is new".into()), ..status(ReplicaState::Outside) };
        assert_eq!(refused(outside), "not participating in its Raft group: its disk is new");
    }

    #[test]
    fn clients_know_the_name_of_each_state() {
        use quorate_client::Role;
        for (state, role) in [
            (ReplicaState::Leader, Role::Leader),
            (ReplicaState::LeaderNotReady, Role::LeaderNotReady),
            (ReplicaState::Follower, Role::Follower),
            (ReplicaState::Candidate, Role::Candidate),
            (ReplicaState::Learner, Role::Learner),
            (ReplicaState::Outside, Role::Outside),
        ] {
            assert_eq!(Role::named(state.name()), role);
        }
    }
}

//! No replica holds the lease once another one leads in a later term.

use quorate_base::model::Term;

use super::{Invariant, Moment};

pub(super) struct Lease;

impl Invariant for Lease {
    fn name(&self) -> &'static str {
        "lease"
    }

    fn check(&mut self, moment: &Moment<'_>) -> Result<(), String> {
        let leaders = moment.views.iter().filter(|view| view.leads);
        let Some(newest) = leaders.max_by_key(|view| view.vote.leader_id.term) else { return Ok(()) };
        let others = moment.views.iter().filter(|view| view.id != newest.id);
        let mut nodes = others.filter_map(|view| moment.world.node(view.id));
        let is_older = |term: Term| term.0 < newest.vote.leader_id.term;
        match nodes
            .find(|node| node.replication.holds_lease() && is_older(node.replication.role().borrow().term()))
        {
            Some(holder) => Err(format!("n{} holds the lease while n{} leads", holder.id, newest.id)),
            None => Ok(()),
        }
    }
}

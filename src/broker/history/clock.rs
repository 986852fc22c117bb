//! The time by which messages expire. One replica with a wrong clock must not expire them for the whole group.

use quorate_protocol::remoting::Client;

use crate::cluster::follower_reads::{self, CLOCK};
use crate::context::Context;

/// Returns the latest time that the clocks of a majority of the voters have reached, or `None` if too few respond.
pub(super) async fn agreed_now_ms(context: &Context, replicas: &Client) -> Option<i64> {
    let own_ms = context.delivery_now_ms();
    let Some(status) = context.replication.status() else { return Some(own_ms) };
    let voters: Vec<u64> =
        status.members.iter().filter(|member| member.voter).map(|member| member.id).collect();
    let others: Vec<(u64, i64)> = follower_reads::ask(context, replicas, CLOCK, "").await;
    let clocks = others.into_iter().chain([(status.id, own_ms)]).filter(|(id, _)| voters.contains(id));
    reached_by_majority(clocks.map(|(_, now_ms)| now_ms).collect(), voters.len())
}

fn reached_by_majority(mut clocks: Vec<i64>, voters: usize) -> Option<i64> {
    clocks.sort_unstable();
    clocks.into_iter().rev().nth(voters / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_of_clocks_cannot_advance_the_time() {
        assert_eq!(reached_by_majority(vec![7], 1), Some(7));
        assert_eq!(reached_by_majority(vec![1_000_000, 5, 6], 3), Some(6));
        assert_eq!(reached_by_majority(vec![1_000_000, 5], 3), Some(5));
        assert_eq!(reached_by_majority(vec![1_000_000], 3), None);
        assert_eq!(reached_by_majority(vec![9, 8, 2, 1], 4), Some(2));
    }
}

//! Compares the history that the broker reports for each message with what its clients have seen.

use quorate_protocol::remoting::RequestCode;
use quorate_protocol::remoting::body::{DeliveryState, MessageEventKind, MessageHistories};

use super::ledger::Fate;
use super::outcome::{Checked, Rule};
use super::world::{TOPIC, World};
use crate::harness::request;

impl World {
    /// A request that fails claims nothing.
    pub(super) async fn check_histories(&mut self) -> Checked {
        let mut knows_letters = true;
        for group in 0..self.consumers.len() {
            knows_letters &= self.refresh_dead_letters(group).await?;
        }
        for id in 0..self.ledger.next_id() {
            let ask = request(RequestCode::GetMessageHistory, &[("topic", TOPIC), ("key", &id.to_string())]);
            let Ok(response) = self.cluster.ask(ask).await else { continue };
            let MessageHistories { messages, .. } = response.json().unwrap();
            let history = messages.into_iter().next().unwrap_or_default();
            if history.events.is_empty()
                || history.groups.iter().any(|row| row.state == DeliveryState::Expired)
            {
                // Retention may have deleted it since the last step.
                self.observe_log().await?;
            }
            let is_own = !self.producer.shares_unique_key(id);
            let is_rolled_back =
                history.events.iter().any(|event| event.kind == MessageEventKind::RolledBack);
            if is_rolled_back && is_own && self.ledger.fate(id) == Fate::Accepted {
                return Rule::History.broken(format!("m{id} is reported as rolled back: {history:?}"));
            }
            for group in 0..self.consumers.len() {
                let row = history.groups.iter().find(|row| row.group.as_str() == format!("G{group}"));
                let state =
                    row.map(|row| row.state).filter(|state| is_own || *state == DeliveryState::Consumed);
                let is_judged = state.is_some()
                    || (is_own && history.events.is_empty() && !self.ledger.may_be_deleted(id));
                if let Some(objection) =
                    self.ledger.objection(group, id, state, knows_letters).filter(|_| is_judged)
                {
                    return Rule::History.broken(format!(
                        "m{id} is reported as {state:?} in G{group}, but {objection}: {history:?}"
                    ));
                }
                self.reported_consumed += usize::from(state == Some(DeliveryState::Consumed));
            }
        }
        Ok(())
    }
}

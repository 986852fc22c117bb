//! Reacts to role changes.

use std::sync::Arc;

use quorate_base::model::migration::Phase;

use crate::context::role::changed;
use crate::state::Broker;

/// Discards leader-only state at each role change, because it could contradict the next leader's.
pub(crate) async fn watch(broker: Arc<Broker>) {
    let mut role = broker.context.role();
    let mut led = role.borrow_and_update().is_leader();
    loop {
        changed(&mut role).await;
        let (leads, term) = {
            let role = role.borrow_and_update();
            (role.is_leader(), role.term())
        };
        broker.transactions.end_terms_before(term);
        if led && !leads {
            broker.pulls.leaving.leads_no_more();
        }
        if led != leads {
            broker.locks.take_over(&broker.context);
            broker.resets.clear();
            broker.watches.clear();
            broker.stats.role_changed();
            broker.offsets.cursors.role_changed();
            broker.lite.role_changed();
            broker.pop.role_changed();
        }
        led = leads;
    }
}

/// Discards what the leader has derived from the queues before a migration fills them.
pub(crate) async fn watch_migration(broker: Arc<Broker>) {
    let mut changes = broker.context.migrating.changes.subscribe();
    while changes.changed().await.is_ok() {
        if matches!(broker.context.migration().phase, Phase::Following | Phase::Relaying) {
            broker.transactions.forget();
        }
    }
}

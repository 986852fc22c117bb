//! The second or third Raft group of a run. It shares the processes, gateways and bucket of the first,
//! and so suffers its faults.
//!
//! The Java clients use all groups. The `log` workload runs here again, with a history of its own and without
//! a quota.

use std::fs;
use std::sync::Arc;

use anyhow::Result;

use super::clients::Clients;
use super::context::Tally;
use super::fault_phase::write_through_each;
use super::final_state::acknowledged_ends;
use crate::checker::{self, Findings};
use crate::cluster::{Cluster, Group, HEALTH_LIMIT};
use crate::model::history::{Histories, Workload};
use crate::model::spec::Spec;
use crate::workload::{Servers, log};

const READ_FAILURES_MAX: u32 = 20;

pub(super) struct OtherGroup {
    group: Group,
    histories: Arc<Histories>,
    clients: Clients,
}

impl OtherGroup {
    pub(super) fn start(cluster: &Cluster, group: Group, spec: &Spec) -> Self {
        let spec = Spec { workloads: vec![Workload::Log], ..spec.clone() };
        let (histories, namespace) = (Arc::new(Histories::new()), cluster.client_namespace());
        let clients = Clients::start(&spec, namespace, &histories, &Arc::new(Servers::of(&group.layout)));
        Self { group, histories, clients }
    }

    /// Stops the clients after the last fault, and checks their history against every replica.
    pub(super) async fn check(self, tally: &mut Tally) -> Result<()> {
        let Self { group, histories, clients } = self;
        clients.stop().await?;
        let history = group.layout.log_history();
        fs::write(group.layout.folder.join(format!("history-{history}.edn")), histories.edn(Workload::Log))?;
        let ops = histories.of(Workload::Log);
        let ends = acknowledged_ends(&ops);
        let (mut own, mut replicas) = (Findings::default(), Vec::new());
        let read = async {
            group.healthy(HEALTH_LIMIT).await?;
            checker::progress::check_last(
                &write_through_each(&group, &histories).await,
                &Vec::new(),
                &mut own,
            );
            for node in 0..group.layout.options.nodes {
                // A follower may redirect a read of the tier.
                group.make_leader(node, HEALTH_LIMIT).await?;
                group.settled(HEALTH_LIMIT).await?;
                let stored =
                    log::read_all(&group.layout.broker_address(node), log::TOPIC, &ends, READ_FAILURES_MAX)
                        .await;
                replicas.push((node, log::ids(stored.map_err(anyhow::Error::msg)?)));
            }
            anyhow::Ok(())
        };
        if let Err(error) = read.await {
            own.add("cannot be read", format!("{error:#}"));
        }
        let counts = checker::log::check(&ops, &replicas, None, None, &mut own);
        tally.findings.extend(group.layout.name(), own);
        tally.acknowledged += counts.acknowledged;
        tally.messages += counts.acknowledged;
        if counts.acknowledged == 0 {
            tally.not_covered.push(format!("{} acknowledged no send", group.layout.name()));
        }
        tally.count(history, counts)
    }
}

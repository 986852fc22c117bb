//! The second Raft group of a combined run. It shares the processes, gateways and bucket of the first, and so suffers its faults.
//!
//! The Java clients use both groups. The `log` workload runs here a second time, with a history of its own and without a quota.

use std::fs;
use std::sync::Arc;

use anyhow::Result;

use crate::checker::log::Counts;
use crate::checker::{self, Findings};
use crate::cluster::Cluster;
use crate::history::{Histories, Workload};
use crate::nemesis::HEALTH_LIMIT;
use crate::run::{Clients, Spec, ends, settled, write_through_each};
use crate::workload::{Servers, log};

const READ_FAILURES_MAX: u32 = 20;

pub(crate) struct SecondGroup {
    group: Cluster,
    histories: Arc<Histories>,
    clients: Clients,
}

impl SecondGroup {
    pub(crate) fn start(group: Cluster, spec: &Spec) -> Self {
        let spec = Spec { workloads: vec![Workload::Log], ..spec.clone() };
        let (histories, namespace) = (Arc::new(Histories::new()), group.net.namespace(group.hosts().rust()));
        let clients = Clients::start(&spec, namespace, &histories, &Arc::new(Servers::of(&group)));
        Self { group, histories, clients }
    }

    /// Stops the clients after the last fault, and checks their history against every replica.
    pub(crate) async fn check(self, findings: &mut Findings) -> Result<Counts> {
        let Self { group, histories, clients } = self;
        clients.stop().await?;
        fs::write(group.folder.join("history-second-log.edn"), histories.edn(Workload::Log))?;
        let ops = histories.of(Workload::Log);
        let (mut own, mut replicas) = (Findings::default(), Vec::new());
        let read = async {
            group.healthy(HEALTH_LIMIT).await?;
            checker::progress::check_last(
                &write_through_each(&group, &histories).await,
                &Vec::new(),
                &mut own,
            );
            for node in 0..group.options.nodes {
                // A follower may redirect a read of the tier.
                group.make_leader(node, HEALTH_LIMIT).await?;
                settled(&group, HEALTH_LIMIT).await?;
                let stored =
                    log::read_all(&group.broker_address(node), log::TOPIC, &ends(&ops), READ_FAILURES_MAX)
                        .await;
                replicas.push((node, log::ids(stored.map_err(anyhow::Error::msg)?)));
            }
            anyhow::Ok(())
        };
        if let Err(error) = read.await {
            own.add("cannot be read", format!("{error:#}"));
        }
        let counts = checker::log::check(&ops, &replicas, None, None, &mut own);
        findings.extend(group.name(), own);
        Ok(counts)
    }
}

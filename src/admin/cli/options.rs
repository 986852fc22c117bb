//! Options that several commands share.

use anyhow::Result;

use crate::client::Session;
use crate::ops::change::Scope;
use crate::program::Output;

/// One broker, or a cluster.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
pub(super) struct Where {
    /// Address of a single broker (HOST:PORT); -b or -c is required, and -b takes precedence
    #[arg(short = 'b', long = "brokerAddr")]
    pub(super) broker: Option<String>,
    /// Name of a cluster, to address all of its broker groups
    #[arg(short = 'c', long = "clusterName")]
    pub(super) cluster: Option<String>,
}

pub(super) fn warn_of_ignored_cluster(
    broker: Option<&String>,
    cluster: Option<&String>,
    out: &mut Output<'_>,
) {
    if let Some(cluster) = broker.and(cluster) {
        out.notice(format_args!("-c {cluster} is ignored, because -b takes precedence"));
    }
}

impl Where {
    /// Returns the broker that is named, or the masters of the cluster; a group without one is a problem.
    pub(super) async fn masters(&self, session: &Session, out: &mut Output<'_>) -> Result<Vec<String>> {
        match (&self.broker, &self.cluster) {
            (Some(address), cluster) => {
                warn_of_ignored_cluster(Some(address), cluster.as_ref(), out);
                Ok(vec![address.trim().to_owned()])
            }
            (None, Some(cluster)) => session.masters(cluster.trim(), out).await,
            (None, None) => Ok(Vec::new()),
        }
    }

    /// Returns the broker groups that a change covers.
    pub(super) async fn scope(&self, session: &Session, out: &mut Output<'_>) -> Result<Scope> {
        warn_of_ignored_cluster(self.broker.as_ref(), self.cluster.as_ref(), out);
        Ok(match &self.broker {
            Some(address) => Scope::of_broker(session, address.trim()).await,
            None => Scope::of_cluster(
                &session.groups_of(self.cluster.as_deref().unwrap_or_default().trim()).await?,
            ),
        })
    }

    /// Returns the broker that is named, or all brokers of the cluster.
    pub(super) async fn members(&self, session: &Session, out: &mut Output<'_>) -> Result<Vec<String>> {
        match &self.cluster {
            Some(cluster) if self.broker.is_none() => session.members(Some(cluster), out).await,
            _ => self.masters(session, out).await,
        }
    }

    /// Returns titles and addresses; no address for the title of a group without a master.
    pub(super) async fn titled(&self, session: &Session) -> Result<Vec<(String, Option<String>)>> {
        if let Some(address) = &self.broker {
            return Ok(vec![(address.clone(), Some(address.clone()))]);
        }
        let mut brokers = Vec::new();
        for group in session.groups_of(self.cluster.as_deref().unwrap_or_default()).await? {
            let master = group.broker_addrs.get(&0).cloned();
            let name = master.clone().unwrap_or_else(|| "NO_MASTER".into());
            brokers.push((format!("Master: {name}"), master));
            for address in
                group.broker_addrs.into_iter().filter(|(id, _)| *id != 0).map(|(_, address)| address)
            {
                brokers.push((format!("My Master: {name}=====Slave: {address}"), Some(address)));
            }
        }
        Ok(brokers)
    }
}

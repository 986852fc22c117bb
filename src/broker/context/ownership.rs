//! Collects the facts by which `standing.rs` decides what a group may do.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_base::model::lineage::Exclusion;
use quorate_client::Request;
use quorate_protocol::remoting::header::{SECURED, STORE_KEY};

use super::handles::Context;
use super::standing::{Act, Objection, Standing, objection};
use super::verdict::Verdict;
use crate::error::Error;

/// How long a send waits for the first verdict. A survey takes less, even if no server responds.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(5);

impl Context {
    /// Returns whether this replica has looked for other owners since it started, or since its incarnation changed.
    pub(crate) fn has_verdict(&self) -> bool {
        let is_current = |verdict: &Verdict| self.metadata.has_incarnation(verdict.incarnation.as_deref());
        let has_verdict =
            !self.is_in_group() || self.ownership.verdict.borrow().as_ref().is_some_and(is_current);
        if !has_verdict {
            self.ownership.wake.notify_one();
        }
        has_verdict
    }

    pub(crate) async fn await_verdict(&self) -> Result<(), Error> {
        let mut verdicts = self.ownership.verdict.subscribe();
        let waiting = async { while !self.has_verdict() && verdicts.changed().await.is_ok() {} };
        let late =
            |_| Error::Unavailable("the broker is still checking who owns its brokerName; retry".into());
        tokio::time::timeout(VERDICT_TIMEOUT, waiting).await.map_err(late)
    }

    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        let committed = self.metadata.settings().lineage().exclusion.clone().filter(|_| self.is_in_group());
        committed.or_else(|| self.ownership.verdict.borrow().as_ref()?.exclusion.clone())
    }

    /// Returns why the group may not do something now.
    pub(crate) fn objection(&self, act: Act) -> Option<Objection> {
        let (exclusion, migration) = (self.exclusion(), self.migration());
        let standing = Standing {
            is_in_group: self.is_in_group(),
            // No route depends on it, and the survey itself asks for the route.
            has_verdict: act == Act::Route || self.has_verdict(),
            exclusion: exclusion.as_ref(),
            lineage: &self.metadata.settings().lineage(),
            migration: &migration,
            has_inherited_migration: migration.phase.is_unfinished() && !self.owns(&migration),
            is_fenced: act == Act::Route && self.is_fenced_source(),
        };
        objection(standing, act)
    }

    /// Adds what lets a name server recognize this broker.
    pub(crate) fn introduce<R>(&self, request: Request<R>) -> Request<R> {
        let Some(key) = &self.ownership.store_key else { return request };
        request.with_field(STORE_KEY, key).with_field(SECURED, &self.access.is_enforced().to_string())
    }

    /// Makes the next registration a full one, and starts it now.
    pub(crate) fn register_again(&self) {
        self.migrating.registrations.fetch_add(1, Ordering::Relaxed);
        self.announcer.topics_changed();
    }

    pub(crate) fn may(&self, act: Act) -> bool {
        self.objection(act).is_none()
    }

    /// Returns why the group stays out of the routes, if it does.
    pub(crate) fn unrouted(&self) -> Option<String> {
        self.objection(Act::Route).map(|objection| objection.to_string())
    }

    /// Rejects a send that no consumer would find.
    pub(crate) async fn check_accepts(&self) -> Result<(), Error> {
        loop {
            match self.objection(Act::Accept) {
                None => return Ok(()),
                Some(Objection::NoVerdict) => Box::pin(self.await_verdict()).await?,
                Some(Objection::Migrating { .. }) => return Err(self.migration_error()),
                Some(objection) => {
                    let name = &self.config().broker_name;
                    return Err(Error::Unavailable(format!(
                        "this group named {name} accepts no messages: {objection}"
                    )));
                }
            }
        }
    }
}

//! Keeps the members of a group apart from the group that a forced promotion or a restore has founded in its place.
//!
//! The new members reject the requests of their stores, and list them in their Hello responses. A replica that finds its own
//! store there marks it and exits, so the old site stops accepting writes as soon as it reaches the new one.
//!
//! The old group can have members that the survivor has never heard of. Their requests name their incarnation, and so identify them.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_base::env::lock;
use quorate_base::model::lineage::Lineage;
use quorate_store::FailureKind;
use tracing::error;

use crate::Error;
use crate::raft::context::Context;
use crate::raft::transport::wire::{self, HelloResponse};

pub(crate) struct Fence {
    context: Arc<Context>,
    /// The identity of this replica's store.
    identity: u128,
    excluded: Mutex<BTreeSet<u128>>,
    /// Several polls can find the fence at once, and would share one temporary file.
    marking: tokio::sync::Mutex<()>,
}

impl Fence {
    pub(crate) fn open(context: Arc<Context>, identity: u128) -> io::Result<Self> {
        let excluded = Mutex::new(context.shared.files.excluded()?);
        Ok(Self { context, identity, excluded, marking: tokio::sync::Mutex::default() })
    }

    /// Rejects these stores from now on, also after a restart.
    pub(crate) async fn exclude(&self, mut identities: BTreeSet<u128>) -> Result<(), Error> {
        identities.extend(lock(&self.excluded).iter());
        let saved = identities.clone();
        let saving = self.context.blocking(move |shared| shared.files.save_excluded(&saved));
        saving
            .await
            .map_err(|error| Error::Group(format!("cannot save the list of fenced stores: {error}")))?;
        *lock(&self.excluded) = identities;
        Ok(())
    }

    /// Returns whether the sender of a request is fenced. Fences it if it belongs to a replaced incarnation.
    pub(crate) fn excludes(&self, target: &wire::Target) -> bool {
        let Ok(sender) = wire::identity_from_bytes(&target.from_identity) else { return false };
        let lineage = self.lineage();
        // Only a group that has had this store as a member can name it. A member that restarts applies its log again.
        let is_replaced = lineage.replaces.contains(&target.from_incarnation)
            && target.to_identity == wire::identity_to_bytes(self.identity)
            && !self.context.newest_membership().nodes().any(|(_, member)| member.identity == sender);
        let mut excluded = lock(&self.excluded);
        if is_replaced {
            excluded.insert(sender);
        }
        excluded.contains(&sender) || lineage.fenced_stores().any(|fenced| fenced == sender)
    }

    /// Returns the incarnation that this store belongs to. A replica that copies the log passes through the earlier ones first.
    pub(crate) fn own_incarnation(&self) -> Option<String> {
        let shared = &self.context.shared;
        let is_member = shared.membership().nodes().any(|(_, member)| member.identity == self.identity);
        is_member.then(|| shared.metadata.group_incarnation()).flatten()
    }

    /// Returns whether a status shows the identity of a store, as that of a founder.
    pub(crate) fn is_published(&self, identity: u128) -> bool {
        let (text, lineage) = (format!("{identity:032x}"), self.lineage());
        self.context.shared.metadata.group_incarnation().is_some_and(|own| own == text)
            || lineage.replaces.contains(&text)
            || lineage.fenced_stores().any(|fenced| fenced == identity)
    }

    /// Returns this replica's part of a Hello response.
    pub(crate) fn report(&self) -> Vec<Bytes> {
        let mut fenced = lock(&self.excluded).clone();
        fenced.extend(self.lineage().fenced_stores());
        fenced.into_iter().map(wire::identity_to_bytes).collect()
    }

    fn lineage(&self) -> Arc<Lineage> {
        self.context.shared.metadata.settings().lineage()
    }

    /// Stops this replica for good if member `id` has fenced it.
    pub(crate) async fn observe(&self, id: u64, hello: &HelloResponse) {
        if !hello.fenced.contains(&wire::identity_to_bytes(self.identity)) {
            return;
        }
        let reason = format!(
            "this store is fenced, because n{id} belongs to an incarnation of {} that has replaced this one. The store may hold the \
             only copy of some messages: run mqadmin joinGroup on this host, which sets it aside",
            self.context.settings.group
        );
        let _marking = self.marking.lock().await;
        let saved = reason.clone();
        if let Err(error) = self.context.blocking(move |shared| shared.files.save_fenced(&saved)).await {
            error!(%error, "cannot mark the store as fenced; do not start it again");
        }
        self.context.shared.store.fail(FailureKind::Fenced, reason);
    }
}

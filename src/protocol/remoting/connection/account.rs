//! Who uses an accepted connection, and who is charged for it and for its input.
//!
//! A frame is reserved before its user is known. It counts for the user of the previous request, and moves to its own
//! user once that is authenticated. A connection on which a broker forwards requests belongs to none of their users.

use std::sync::{Arc, Weak};

use quorate_base::model::limits::{Exceeded, Limit};
use quorate_base::model::shares::{Holder, Share};

use crate::remoting::budget::Reservation;
use crate::remoting::signature::{Secret, Signer};

#[derive(Default)]
pub(in crate::remoting) struct Account {
    /// Of the latest request.
    pub(super) signer: Arc<Signer>,
    /// Of the latest request that was not forwarded.
    pub(super) holder: Option<Holder>,
    pub(super) carries_forwarded: bool,
    /// The reservation of the latest request, if that is large.
    pub(super) input: Weak<Reservation>,
    /// Its part of `connectionsMax`.
    pub(in crate::remoting) place: Option<(Share, Limit)>,
    /// The user of the latest request has too many connections.
    pub(super) is_surplus: bool,
}

impl Account {
    pub(super) fn set_signer(&mut self, name: Option<&str>, secret: Option<&Secret>) {
        if self.signer.name.as_deref() != name || self.signer.secret.as_ref() != secret {
            self.signer = Arc::new(Signer { name: name.map(str::to_owned), secret: secret.cloned() });
        }
    }

    pub(super) fn charge_to(&mut self, holder: Holder, is_forwarded: bool) -> Result<(), Exceeded> {
        if is_forwarded {
            self.carries_forwarded = true;
        } else {
            self.holder = Some(holder);
            // The user can change: a gateway signs the first request on a client's connection itself.
            if let Some((place, limit)) = &mut self.place {
                let claimed = place.transfer(holder, *limit);
                self.is_surplus = claimed.is_err();
                claimed?;
            }
        }
        std::mem::take(&mut self.input).upgrade().map_or(Ok(()), |input| input.transfer(holder))
    }
}

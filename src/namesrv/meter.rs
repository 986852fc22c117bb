//! Charges the memory of a registration to the input budget while it is decoded.

use std::cell::{Cell, RefCell};

use quorate_base::model::limits::Exceeded;
use quorate_protocol::remoting::budget::{InputBudget, Reservation};
use tokio::runtime::Handle;

/// Decoded bytes that are not charged, so that small brokers can register while the budget is exhausted.
const FREE_BYTES: usize = 256 << 10;
/// The reservation grows by at least this much at a time.
const STEP_BYTES: usize = 256 << 10;

/// The memory of one registration. It stays reserved until this is dropped.
pub(super) struct Meter {
    reservation: RefCell<Reservation>,
    bytes: Cell<usize>,
    exceeded: Cell<Option<Exceeded>>,
}

impl Meter {
    pub(super) fn new(budget: InputBudget) -> Self {
        Self {
            reservation: RefCell::new(budget.reservation()),
            bytes: Cell::new(0),
            exceeded: Cell::new(None),
        }
    }

    /// Charges `bytes`, and returns false if decoding must stop. Waits for the budget, so it must run on a
    /// blocking thread.
    pub(super) fn charge(&self, bytes: usize) -> bool {
        self.bytes.set(self.bytes.get().saturating_add(bytes));
        let mut reservation = self.reservation.borrow_mut();
        let missing = self.bytes.get().saturating_sub(FREE_BYTES + reservation.bytes());
        if missing > 0 && self.exceeded.get().is_none() {
            self.exceeded.set(Handle::current().block_on(reservation.grow(missing.max(STEP_BYTES))).err());
        }
        self.exceeded.get().is_none()
    }

    /// Fails if a charge has failed.
    pub(super) fn check(&self) -> Result<(), Exceeded> {
        self.exceeded.get().map_or(Ok(()), Err)
    }
}

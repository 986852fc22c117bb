//! What the planning of one change takes, and what it yields.

use super::guard::Risk;
use super::step::Step;

/// The broker groups that a patch applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// Creates the item where it is absent, and updates it elsewhere.
    Any,
    Absent,
    Present,
}

impl Presence {
    pub(super) fn admits(self, exists: bool) -> bool {
        self == Self::Any || exists == (self == Self::Present)
    }
}

/// A patch, and the values that it starts from if no broker group has the item.
#[derive(Debug, Clone)]
pub(crate) struct Put<P, C> {
    pub(crate) patch: P,
    pub(crate) defaults: C,
    pub(crate) presence: Presence,
}

/// The part of a plan that one change causes.
#[derive(Debug, Default)]
pub(super) struct Part {
    pub(super) steps: Vec<Step>,
    pub(super) risks: Vec<Risk>,
    pub(super) notices: Vec<String>,
}

impl Part {
    /// Broker groups with the same difference share a step.
    pub(super) fn add(&mut self, mut step: Step) {
        match self.steps.iter_mut().find(|known| known.is_like(&step)) {
            Some(known) => known.targets.append(&mut step.targets),
            None => self.steps.push(step),
        }
    }
}

//! Joining a group, changing its members, its feature level, and founding a new group from its log.

mod features;
mod join;
mod members;
mod outdated;
mod refound;
mod removal;
mod takeover;

pub(crate) use self::features::{Features, set_level};
pub(crate) use self::join::Join;
pub(crate) use self::members::Members;
pub(crate) use self::outdated::check_before_open;
pub(crate) use self::refound::refounding;
pub(crate) use self::removal::{Removal, committed_membership};
pub(crate) use self::takeover::ForcedPromotion;
pub use self::takeover::{Tail, TakeoverPlan};

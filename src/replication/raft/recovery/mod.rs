//! Recovery from corrupt or lost entries.

mod barrier;
mod catch_up;
pub(super) mod divergence;
mod grants;
pub(super) mod rebuild;
mod repair;
mod restrictions;
mod reversion;
mod survey;
mod tail_cut;

pub(crate) use self::catch_up::CatchUp;
pub use self::repair::scrub;
pub(crate) use self::repair::{fetch_lost, scrub_and_repair};
pub(crate) use self::restrictions::Restrictions;

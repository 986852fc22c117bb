//! One pure function decides whether a group may be routed, accept messages, upload and delete.

use std::fmt;

use quorate_base::model::lineage::{Exclusion, Lineage, Purpose};
use quorate_base::model::migration::{Migration, Phase};

/// What a replica knows about its group. A broker without Raft has a verdict and no migration.
#[derive(Debug, Clone, Copy)]
pub(super) struct Standing<'a> {
    pub(super) is_in_group: bool,
    /// The replica has looked for other owners of its `brokerName` since it started, or since its incarnation changed.
    pub(super) has_verdict: bool,
    pub(super) exclusion: Option<&'a Exclusion>,
    pub(super) lineage: &'a Lineage,
    pub(super) migration: &'a Migration,
    /// The group was restored from the one that began that migration.
    pub(super) has_inherited_migration: bool,
    /// The broker has the settings that the source of a migration gets after the cut.
    pub(super) is_fenced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Act {
    /// Register with the name servers. The first registration also waits for the verdict.
    Route,
    /// Store a client's message.
    Accept,
    /// Write to the archive and the tier.
    Upload,
    /// Delete by age. The group may exist only for its data, or hold its only copy.
    Delete,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Objection {
    NoVerdict,
    Excluded(Exclusion),
    Migrating {
        source: String,
        phase: Phase,
        is_inherited: bool,
    },
    /// It was restored with `--copy`, or has turned out to be a copy.
    Copy,
    /// It was restored without `--replace`, and has not found its name unused.
    Unadmitted,
    /// It was restored without `--replace`, and has name servers of its own.
    Isolated,
    /// It is the former source of a migration.
    Fenced,
}

/// Returns the first reason against an act.
pub(super) fn objection(standing: Standing<'_>, act: Act) -> Option<Objection> {
    let Standing {
        is_in_group,
        has_verdict,
        exclusion,
        lineage,
        migration,
        has_inherited_migration,
        is_fenced,
    } = standing;
    let no_verdict = || (!has_verdict).then_some(Objection::NoVerdict);
    let excluded = || exclusion.cloned().map(Objection::Excluded);
    let copy = || lineage.is_copy().then_some(Objection::Copy);
    let migrating = || {
        migration.phase.is_unfinished().then(|| Objection::Migrating {
            source: migration.source.clone(),
            phase: migration.phase,
            is_inherited: has_inherited_migration,
        })
    };
    match act {
        // Name servers would route to it whenever the group that has replaced it has no leader.
        Act::Route if !is_in_group => is_fenced.then_some(Objection::Fenced).or_else(excluded),
        Act::Delete if !is_in_group => excluded(),
        Act::Route => {
            let relays = migration.phase.is_relaying() && !has_inherited_migration;
            let restored =
                if lineage.purpose == Purpose::Copy { Objection::Copy } else { Objection::Unadmitted };
            migrating().filter(|_| !relays).or_else(excluded).or((!lineage.is_admitted()).then_some(restored))
        }
        Act::Accept => migrating().or_else(no_verdict).or_else(excluded),
        // A replaced group completes its own copies.
        Act::Upload => no_verdict()
            .or_else(copy)
            .or_else(|| excluded().filter(|_| !matches!(exclusion, Some(Exclusion::Replaced(_))))),
        Act::Delete => no_verdict()
            .or_else(migrating)
            .or_else(copy)
            .or_else(excluded)
            .or_else(|| lineage.is_isolated().then_some(Objection::Isolated)),
    }
}

impl Objection {
    /// Describes it as the reason why nothing expires.
    pub(crate) fn against_deletion(&self) -> &'static str {
        match self {
            Self::NoVerdict => "the replica is still checking who owns its brokerName",
            Self::Migrating { .. } => "the group has not completed its migration",
            Self::Copy | Self::Unadmitted => "the group is a restored copy",
            Self::Excluded(_) | Self::Fenced => "the group does not own its brokerName",
            Self::Isolated => {
                "the group was restored without --replace and has other name servers than the original; if it replaces the \
                 original, run mqadmin claimName"
            }
        }
    }
}

/// Describes it as the reason why the group is not routed.
impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Excluded(exclusion) => exclusion.fmt(f),
            Self::Migrating { source, is_inherited: true, .. } => {
                write!(f, "it was restored during a migration from {source}; to continue that, run mqadmin migrate")
            }
            Self::Migrating { source, phase: Phase::Aborting | Phase::Aborted, .. } => {
                write!(f, "its migration from {source} was aborted")
            }
            Self::Migrating { source, .. } => write!(f, "it copies {source} until mqadmin migrate --cutover"),
            Self::Copy => {
                f.write_str("it was restored with --copy; use it by its address, or give it a name server of its own")
            }
            Self::Unadmitted => f.write_str(
                "it was restored without --replace, and its name servers have not yet shown that its brokerName is unused; to \
                 take the name now, run mqadmin claimName",
            ),
            Self::Fenced => f.write_str(
                "a migration has fenced it; stop it or, if the Raft group that replaced it is lost for good, run mqadmin migrate \
                 --unfence",
            ),
            Self::NoVerdict | Self::Isolated => f.write_str(self.against_deletion()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_base::model::lineage::Parent;

    use super::*;

    const ACTS: [Act; 4] = [Act::Route, Act::Accept, Act::Upload, Act::Delete];

    /// Calls `check` with each standing of a Raft group, and with whether it may route, accept, upload and delete.
    fn for_all(mut check: impl FnMut(Standing<'_>, [bool; 4])) {
        use Phase::{Aborted, Aborting, Cutting, Done, Following, Relaying};
        let at = |server: &str| BTreeSet::from([server.to_owned()]);
        let others =
            [Exclusion::Taken, Exclusion::Copy, Exclusion::Replaced].map(|new| Some(new("x".into())));
        for exclusion in [None, Some(Exclusion::Waiting(at("x")))].into_iter().chain(others) {
            for purpose in [Purpose::Replace, Purpose::Undeclared, Purpose::Copy] {
                for admitted_at in [None, Some(at("old")), Some(at("new"))] {
                    let parent = Some(Parent { name_servers: at("old"), ..Parent::default() });
                    let lineage = &Lineage {
                        purpose,
                        admitted_at,
                        parent,
                        exclusion: exclusion.clone(),
                        ..Lineage::default()
                    };
                    for phase in [Phase::None, Following, Relaying, Cutting, Done, Aborting, Aborted] {
                        for bits in 0..4 {
                            let standing = Standing {
                                is_in_group: true,
                                has_verdict: bits & 1 != 0,
                                exclusion: exclusion.as_ref(),
                                lineage,
                                migration: &Migration { phase, ..Migration::default() },
                                has_inherited_migration: bits & 2 != 0,
                                is_fenced: false,
                            };
                            check(standing, ACTS.map(|act| objection(standing, act).is_none()));
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn a_group_deletes_only_if_it_may_do_everything_else() {
        let mut deleting = 0;
        for_all(|standing, [route, accept, upload, delete]| {
            assert!(!delete || (route && accept && upload), "{standing:?}");
            deleting += usize::from(delete);
        });
        assert!(deleting > 0);
    }

    #[test]
    fn a_routed_group_accepts_messages_unless_it_relays_them() {
        for_all(|standing, [route, accept, ..]| {
            if route && standing.has_verdict {
                assert_eq!(accept, !standing.migration.phase.is_relaying(), "{standing:?}");
            }
        });
    }

    #[test]
    fn a_group_without_its_name_only_completes_its_own_copies() {
        for_all(|standing, [route, accept, upload, delete]| {
            if let Some(exclusion) = standing.exclusion {
                assert!(!route && !accept && !delete, "{standing:?}");
                assert!(!upload || matches!(exclusion, Exclusion::Replaced(_)), "{standing:?}");
            }
            assert!(!upload || (standing.has_verdict && !standing.lineage.is_copy()), "{standing:?}");
        });
    }
}

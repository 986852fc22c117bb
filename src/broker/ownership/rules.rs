//! What a survey means for the group's lineage. No I/O happens here.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::model::lineage::{Claim, Exclusion, Lineage, Purpose};
use tokio::time::Instant;

use super::survey::{NameOwners, Rival};
use crate::cluster::name_servers::REGISTRATION_TIME;

/// A restored group that waits does not take the name during a restart of its owner.
const VACANCY: Duration = Duration::from_secs(10);

/// What a replica has observed during one incarnation.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// A group that has been routed yields only to a successor.
    pub(super) was_routed: bool,
    /// The replica leads.
    pub(super) can_commit: bool,
    /// Since when the name servers have responded and no other broker has used the name.
    vacant_since: Option<Instant>,
}

impl Observations {
    /// Returns the lineage that follows from `survey`.
    pub(super) fn decide(
        &mut self,
        incarnation: &str,
        lineage: &Lineage,
        survey: &NameOwners,
        now_ms: i64,
    ) -> Lineage {
        let excluded = |exclusion| Lineage { exclusion: Some(exclusion), ..lineage.clone() };
        if matches!(
            lineage.exclusion,
            Some(Exclusion::Taken(_) | Exclusion::Copy(_) | Exclusion::Replaced(_))
        ) {
            return lineage.clone();
        }
        let own = lineage.whole_claim(incarnation);
        let mut claims = survey.successors.iter().chain(survey.rivals.iter().flat_map(|rival| &rival.claim));
        if let Some(successor) = claims.find(|claim| !lineage.is_copy() && claim.supersedes(&own)) {
            return excluded(Exclusion::Replaced(successor.incarnation.clone()));
        }
        let is_replacement = !lineage.is_copy() && !lineage.is_isolated();
        let is_replaced =
            |rival: &Rival| is_replacement && rival.claim.as_ref().is_some_and(|claim| own.supersedes(claim));
        let rivals = Vec::from_iter(survey.rivals.iter().filter(|rival| !is_replaced(rival)));
        // An operator has given up the owner's messages by restoring its backup, or by promoting one of its replicas.
        let latest = Claim { epoch: i64::MAX, ..own.clone() };
        let is_continued = |incarnation: &String| {
            let known = survey.successors.iter().find(|claim| claim.incarnation == *incarnation);
            latest.supersedes(known.unwrap_or(&Claim::plain(incarnation)))
        };
        let strangers =
            survey.remembered.iter().filter(|owner| !owner.incarnation.as_ref().is_some_and(is_continued));
        let mut owners = BTreeSet::from_iter(strangers.map(|owner| owner.address.clone()));
        owners.extend(rivals.iter().map(|rival| rival.address.clone()));
        let is_informed = survey.uptime.is_some() || survey.name_servers.is_empty();
        let is_vacant = is_informed
            && (owners.is_empty() || (lineage.purpose == Purpose::Copy && rivals.is_empty()))
            && !survey.has_silent_broker;
        self.vacant_since = self.vacant_since.or(Some(Instant::now())).filter(|_| is_vacant);
        let vacant_for = self.vacant_since.map(|since| since.elapsed());
        self.was_routed |= survey.is_routed && lineage.exclusion.is_none();
        // The owner may only be down. An operator has given up its messages only by a restore or a forced promotion.
        let may_succeed = lineage.parent.is_some() && vacant_for >= Some(VACANCY);

        if lineage.purpose != Purpose::Copy && !self.was_routed {
            match rivals.iter().find(|rival| rival.is_leader) {
                Some(leader) if !is_replacement => return excluded(Exclusion::Copy(leader.address.clone())),
                // Only a committed exclusion can be permanent, because `claimName` must be able to end it.
                Some(leader) if leader.claim.is_some() && self.can_commit => {
                    return excluded(Exclusion::Taken(leader.address.clone()));
                }
                _ if !owners.is_empty() => {
                    return match &lineage.exclusion {
                        Some(Exclusion::Waiting(known)) if known.is_superset(&owners) => lineage.clone(),
                        _ => excluded(Exclusion::Waiting(owners)),
                    };
                }
                _ if lineage.exclusion.is_some() && !may_succeed && !survey.is_routed => {
                    return lineage.clone();
                }
                _ => {}
            }
        }
        let is_certain = vacant_for
            .is_some_and(|time| time.max(survey.uptime.unwrap_or(Duration::MAX)) >= REGISTRATION_TIME);
        let may_register =
            lineage.purpose != Purpose::Copy || lineage.is_apart_from_parent(&survey.name_servers);
        if lineage.is_admitted() || !is_certain || !may_register {
            return Lineage { exclusion: None, ..lineage.clone() };
        }
        let related =
            Vec::from_iter(survey.successors.iter().filter(|claim| latest.supersedes(claim)).cloned());
        Lineage { admitted_at: Some(survey.name_servers.clone()), ..lineage.superseding(&related, now_ms) }
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::model::lineage::Parent;
    use quorate_protocol::remoting::body::NameOwner;

    use super::*;

    fn restored(purpose: Purpose) -> Lineage {
        let parent =
            Parent { incarnation: Some("old".into()), fork_index: 9, name_servers: ["prod".into()].into() };
        Lineage::default().child(parent, purpose, &[], 100)
    }

    fn vacant(name_server: &str) -> NameOwners {
        NameOwners {
            name_servers: [name_server.into()].into(),
            uptime: Some(Duration::from_secs(60)),
            ..NameOwners::default()
        }
    }

    fn owned() -> NameOwners {
        let rival = Rival { address: "a".into(), claim: Some(Claim::plain("old")), is_leader: true };
        NameOwners { rivals: vec![rival], ..vacant("prod") }
    }

    fn decide(lineage: &Lineage, survey: &NameOwners) -> Lineage {
        Observations::default().decide("new", lineage, survey, 200)
    }

    #[test]
    fn an_undeclared_restore_replaces_only_a_group_that_is_known_to_be_gone() {
        let lineage = restored(Purpose::Undeclared);
        for doubtful in [
            NameOwners { uptime: None, ..vacant("prod") },
            NameOwners { uptime: Some(Duration::from_millis(500)), ..vacant("prod") },
            NameOwners { has_silent_broker: true, ..vacant("prod") },
        ] {
            assert_eq!(decide(&lineage, &doubtful), lineage, "{doubtful:?}");
        }
        let replacement = decide(&lineage, &vacant("prod"));
        assert!(!replacement.is_copy() && decide(&replacement, &owned()) == replacement);
        for drill in [decide(&lineage, &vacant("own")), lineage] {
            let copy = decide(&drill, &owned());
            assert_eq!(decide(&copy, &vacant("prod")).exclusion, Some(Exclusion::Copy("a".into())));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_group_that_continues_a_remembered_owner_takes_its_name() {
        let remembering = |incarnation: Option<&str>| {
            let owner = NameOwner {
                address: "a".into(),
                incarnation: incarnation.map(Into::into),
                ..NameOwner::default()
            };
            NameOwners { remembered: vec![owner], ..vacant("prod") }
        };
        for (lineage, owner, is_excluded) in [
            (Lineage::default(), Some("old"), true),
            (Lineage::default(), None, true),
            (restored(Purpose::Replace), Some("old"), false),
            (restored(Purpose::Undeclared), Some("old"), false),
            (restored(Purpose::Replace), Some("unrelated"), true),
            (restored(Purpose::Undeclared), None, true),
        ] {
            let (mut seen, mut lineage) = (Observations::default(), lineage);
            for _ in 0..3 {
                lineage = seen.decide("new", &lineage, &remembering(owner), 0);
                tokio::time::advance(2 * VACANCY).await;
            }
            assert_eq!(lineage.exclusion.is_some(), is_excluded, "{lineage:?} after {owner:?}");
        }
    }

    #[test]
    fn a_declared_copy_registers_only_at_name_servers_of_its_own() {
        let copy = restored(Purpose::Copy);
        assert_eq!((decide(&copy, &vacant("prod")), decide(&copy, &owned())), (copy.clone(), copy.clone()));
        assert!(decide(&copy, &vacant("own")).is_admitted_at("own"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_raft_group_does_not_take_the_name_during_an_outage_of_its_owner() {
        let mut seen = Observations { can_commit: true, ..Observations::default() };
        let mut lineage = Lineage::default();
        for survey in [owned(), vacant("prod"), vacant("prod")] {
            lineage = seen.decide("new", &lineage, &survey, 0);
            assert_eq!(lineage.exclusion, Some(Exclusion::Taken("a".into())));
            tokio::time::advance(2 * VACANCY).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_or_converted_group_never_takes_the_name_of_a_master_or_of_a_group_without_a_leader() {
        let converted = Lineage { replaces: vec!["source".into()], ..Lineage::default() };
        for (claim, is_leader) in [(None, true), (None, false), (Some(Claim::plain("old")), false)] {
            for (mut lineage, can_commit) in
                [(Lineage::default(), true), (Lineage::default(), false), (converted.clone(), true)]
            {
                let mut seen = Observations { can_commit, ..Observations::default() };
                let rivals = vec![Rival { address: "a".into(), claim: claim.clone(), is_leader }];
                for survey in [NameOwners { rivals, ..vacant("prod") }, vacant("prod"), vacant("prod")] {
                    lineage = seen.decide("new", &lineage, &survey, 0);
                    assert_eq!(lineage.exclusion, Some(Exclusion::Waiting(["a".into()].into())));
                    tokio::time::advance(2 * VACANCY).await;
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_replacement_waits_for_a_master_to_stay_away_and_then_yields_only_to_a_successor() {
        let (mut seen, mut lineage) = (Observations::default(), restored(Purpose::Replace));
        let master = Rival { address: "a".into(), claim: None, is_leader: true };
        let owned = || NameOwners { rivals: vec![master.clone()], ..vacant("prod") };
        let successor = Claim { incarnation: "next".into(), epoch: 101, replaces: vec!["new".into()] };
        for (survey, is_excluded) in [
            (owned(), true),
            (vacant("prod"), true),
            (owned(), true),
            (vacant("prod"), true),
            (vacant("prod"), true),
            (vacant("prod"), false),
            (NameOwners { is_routed: true, ..vacant("prod") }, false),
            (owned(), false),
            (NameOwners { successors: vec![successor], ..vacant("prod") }, true),
            (vacant("prod"), true),
        ] {
            lineage = seen.decide("new", &lineage, &survey, 0);
            assert_eq!(lineage.exclusion.is_some(), is_excluded, "{survey:?}");
            tokio::time::advance(Duration::from_secs(6)).await;
        }
    }
}

//! Steps that change production's members: new voters and standbys, a planned switch and a disk replacement.

use super::ledger::Role;
use super::script::{Place, Slip};
use super::violation::Verdict;
use super::world::{World, select};
use crate::harness::GROUP;

impl World {
    /// Returns the members for which the leader reports a flag: `voter` or `standby`.
    pub(super) fn members_with(&self, flag: &str) -> Verdict<Vec<usize>> {
        let status = self.leaders_status()?;
        let has_flag = |id: u64| {
            status["members"]
                .as_array()
                .unwrap()
                .iter()
                .any(|member| member["id"] == id && member[flag] == true)
        };
        Ok(self.members().into_iter().filter(|host| has_flag(self.site.hosts[*host].id)).collect())
    }

    /// Returns the standbys, and first adds one if there is none.
    fn standbys(&mut self) -> Verdict<Vec<usize>> {
        if self.members_with("standby")?.is_empty() {
            self.add_member(Place::SpareHost, true, Slip::None)?;
        }
        self.members_with("standby")
    }

    /// Returns the members without which the group keeps its quorum. There is at least one.
    pub(super) fn dispensable(&mut self) -> Verdict<Vec<usize>> {
        if self.members_with("voter")?.len() >= 3 { Ok(self.members()) } else { self.standbys() }
    }

    fn add_member(&mut self, place: Place, is_standby: bool, slip: Slip) -> Verdict {
        let members = self.members();
        let is_free = |id: &u64| members.iter().all(|host| self.site.hosts[*host].id != *id);
        let old_host = (0..self.site.hosts.len())
            .rfind(|host| place != Place::SpareHost && self.role(*host) == Role::Replaced);
        let old_id = old_host.map(|host| self.site.hosts[host].id).filter(is_free);
        let id = old_id.or_else(|| (0..u64::MAX).find(is_free)).unwrap();
        match old_host {
            Some(host) if place == Place::OldStore && old_id.is_some() => {
                return self.join(host, slip);
            }
            Some(host) => self.site.hosts[host].wipe(),
            None => {}
        }
        let host = old_host.unwrap_or_else(|| self.site.add_host(self.ledger.production));
        (self.site.hosts[host].id, self.site.hosts[host].history) = (id, self.ledger.production);
        self.site.correct_file(host);
        self.site.list_peers(&self.members());
        self.start(&[host])?;
        let (option, flag) = if is_standby { ("--standby", "standby") } else { ("", "voter") };
        let line = format!("addPeer -g {GROUP} -i n{id} -p {} {option}", self.site.hosts[host].raft_address);
        self.insist_unless(&line, slip, &|world| {
            world.members_with(flag).is_ok_and(|all| all.contains(&host))
        })?;
        self.await_copy(host)
    }

    fn join(&mut self, host: usize, slip: Slip) -> Verdict {
        self.site.correct_file(host);
        self.site.list_peers(&[self.members(), vec![host]].concat());
        self.stop(&[host], false)?;
        self.start(&[host])?;
        self.supervised = Some(host);
        self.insist_with(
            &format!("joinGroup -c {}", self.site.hosts[host].file),
            &["--force"],
            slip,
            &|_| false,
        )?;
        (self.supervised, self.site.hosts[host].history) = (None, self.ledger.production);
        self.await_copy(host)
    }

    /// Waits until a member has applied all that is committed now.
    pub(super) fn await_copy(&self, host: usize) -> Verdict {
        let committed = self.leaders_status()?["committedIndex"].as_u64();
        self.await_status(Some(host), "a member does not catch up", &|status| {
            status["appliedIndex"].as_u64() >= committed
        })
        .map(drop)
    }

    pub(super) fn grow(&mut self, place: Place, slip: Slip) -> Verdict {
        for _ in self.members_with("voter")?.len()..3 {
            self.add_member(place, false, slip)?;
        }
        Ok(())
    }

    pub(super) fn switch(&mut self, slip: Slip) -> Verdict {
        let ids =
            Vec::from_iter(self.standbys()?.iter().map(|host| format!("n{}", self.site.hosts[*host].id)));
        self.insist(&format!("promoteStandby -g {GROUP} -i {}", ids.join(",")), slip).map(drop)
    }

    pub(super) fn replace_disk(&mut self, member: u8, slip: Slip) -> Verdict {
        let host = select(&self.dispensable()?, member).unwrap();
        // A lost disk is the only fault at this time.
        self.members().into_iter().try_for_each(|member| self.await_copy(member))?;
        self.site.hosts[host].wipe();
        self.start(&[host])?;
        let name = format!("n{}", self.site.hosts[host].id);
        self.expect_finding("a member has lost its store", &|_| true, &|finding| finding.contains(&name));
        let has_joined = |world: &Self| {
            ["voter", "standby"]
                .iter()
                .any(|flag| world.members_with(flag).is_ok_and(|all| all.contains(&host)))
                && world.status(host)["appliedIndex"].as_u64() > Some(0)
        };
        self.insist_unless(&format!("rejoin -g {GROUP} -i {name}"), slip, &has_joined)?;
        self.await_copy(host)
    }
}

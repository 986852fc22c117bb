//! Steps that start and stop processes: restarts, old hosts that boot, and a second group of the same name.

use std::time::Duration;

use super::checks::Via;
use super::ledger::{Numbers, Role};
use super::script::Target;
use super::server::Server;
use super::violation::Verdict;
use super::world::{World, select};

const REBOOT_TIME: Duration = Duration::from_secs(15);
const ELECTION_TIME: Duration = Duration::from_secs(3);

impl World {
    /// Starts hosts. Only those of a replaced history may exit.
    pub(super) fn start(&mut self, hosts: &[usize]) -> Verdict {
        for &host in hosts {
            self.note(&format!("start host{host} ({:?}) at {}", self.role(host), self.address(host)));
            self.server(host).spawn();
        }
        for &host in hosts {
            if self.role(host) != Role::Replaced {
                self.server(host).start()?;
            } else if !self.server(host).try_start()? {
                self.note(&format!("host{host} has exited"));
            }
        }
        Ok(())
    }

    pub(super) fn stop(&mut self, hosts: &[usize], graceful: bool) -> Verdict {
        for &host in hosts {
            self.note(&format!("stop host{host}"));
            self.server(host).stop(graceful)?;
        }
        Ok(())
    }

    /// Kills the hosts outside production that have one of some roles.
    pub(super) fn stop_others(&mut self, has_role: &dyn Fn(Role) -> bool) {
        for host in 0..self.site.hosts.len() {
            if self.role(host) != Role::Production && has_role(self.role(host)) {
                self.server(host).kill();
            }
        }
    }

    pub(super) fn restart(&mut self, target: Target, graceful: bool, slow: bool) -> Verdict {
        let mut hosts = match target {
            Target::NameServer | Target::Gateway => Vec::new(),
            Target::Leader => vec![self.leader()?],
            Target::Host(number) => Vec::from_iter(select(&self.site.running(), number)),
            Target::Production => self.members(),
            Target::Everything => self.site.running(),
        };
        if self.ledger.histories[self.ledger.production].is_master && hosts.contains(&self.leader()?) {
            self.heed_takeover_warning(slow)?;
            hosts.retain(|host| self.role(*host) != Role::Rival);
        }
        self.stop(&hosts, graceful)?;
        let restart = |server: &mut Server| server.stop(graceful).and_then(|()| server.start());
        if matches!(target, Target::NameServer | Target::Everything) {
            restart(&mut self.site.namesrv)?;
        }
        if matches!(target, Target::Gateway | Target::Everything) {
            self.site.gateway.iter_mut().try_for_each(restart)?;
        }
        // Production returns last, which is the worst order.
        let (members, others): (Vec<_>, Vec<_>) =
            hosts.iter().partition(|host| self.role(**host) == Role::Production);
        self.start(&others)?;
        if slow && !members.is_empty() {
            self.probe_for(REBOOT_TIME)?;
        }
        self.probe()?;
        self.start(&members)
    }

    pub(super) fn boot_old(&mut self, history: u8, production_down: bool) -> Verdict {
        let running = self.site.running();
        let old = (0..self.site.hosts.len())
            .filter(|host| self.role(*host) == Role::Replaced && !running.contains(host));
        let Some(host) = select(&Vec::from_iter(old), history) else { return Ok(()) };
        let down = if production_down { self.members() } else { Vec::new() };
        self.stop(&down, false)?;
        let hosts = self.site.hosts_of(self.site.hosts[host].history);
        self.start(&hosts)?;
        if hosts.len() > 1 {
            self.probe_for(ELECTION_TIME)?;
        }
        self.probe()?;
        if production_down {
            self.expect_outage()?;
        }
        self.start(&down)
    }

    pub(super) fn second_group(&mut self, registers: bool, other_cluster: bool) -> Verdict {
        let role = if registers { Role::Rival } else { Role::Staging };
        self.stop_others(&|other| other == role);
        let host = self.site.add_replica(self.ledger.add_history(role, None, Numbers::new()));
        if !registers {
            self.site.hosts[host].edit("namesrvAddr=");
        }
        if other_cluster {
            self.site.hosts[host].edit("brokerClusterName=Staging");
        }
        self.start_beside_production(host)
    }

    /// Starts a group of one that must not affect production, and tries a send to it.
    pub(super) fn start_beside_production(&mut self, host: usize) -> Verdict {
        self.start(&[host])?;
        self.await_status(Some(host), "a group of one has no leader", &|status| status["state"] == "LEADER")?;
        let _ = self.send(Via::Address(host), 0)?;
        self.probe()
    }
}

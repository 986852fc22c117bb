//! `quorate init`: writes the bundles of a new cluster, and prints the commands that start it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use quorate_base::env::Disk;
use quorate_config::RaftPeer;
use quorate_protocol::net::join;

use crate::ops::bundle::{
    GATEWAY_PORT, Group, Host, NAMESRV_PORT, host_address, write_gateway, write_host, write_new,
};
use crate::ops::secrets::{make_private, read, write};
use crate::program::{quoted, run_program, say};

const GROUPS_MAX: usize = 9;
const NAME_LENGTH_MAX: usize = 64;
/// The ports of the first group. Those of each further one are [`GROUP_STEP`] higher, except the gRPC port, which is the next one.
const LISTEN_PORT: u16 = 10_911;
const RAFT_PORT: u16 = 10_913;
const GRPC_PORT: u16 = 8081;
const GROUP_STEP: u16 = 100;

/// Write the configuration, certificates and secrets of a new cluster, and print the commands that start it
///
/// Each host gets a name server and one replica of every group. The cluster requires credentials and TLS, and applications reach it
/// through a gateway on their own host. The command contacts no host. If you repeat it, it writes only missing files.
#[derive(Debug, Parser)]
#[command(name = "quorate init", bin_name = "quorate init")]
struct Options {
    /// 3, 5 or 7 host names or IP addresses, separated by commas. Clients and the other hosts must reach them
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOSTS", value_parser = host_address)]
    hosts: Vec<String>,
    /// Directory for the bundles hosts/, gateway/ and secrets/ [default: the current one]
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Name of the cluster
    #[arg(long, value_name = "NAME", default_value = "DefaultCluster", value_parser = name)]
    cluster: String,
    /// Names of up to 9 Raft groups, separated by commas
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "NAMES",
        default_value = "broker-a,broker-b,broker-c",
        value_parser = name
    )]
    groups: Vec<String>,
}

/// A name becomes part of paths, of topics and of the printed commands.
fn name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= NAME_LENGTH_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    is_valid.then(|| text.to_owned()).ok_or_else(|| {
        format!("expected 1 to {NAME_LENGTH_MAX} letters, digits, - and _, starting with a letter or a digit")
    })
}

/// Returns the parser, for completions and manual pages.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs `quorate init` with its arguments, the program's name first.
pub fn main(args: Vec<OsString>) -> ExitCode {
    run_program(args, async |options: Options| options.run().map(|()| true))
}

impl Options {
    fn run(&self) -> Result<()> {
        self.check()?;
        let root = std::path::absolute(self.to.as_deref().unwrap_or(Path::new(".")))?;
        let text =
            root.to_str().with_context(|| format!("the path {} is not valid UTF-8", root.display()))?;
        let secrets = root.join("secrets");
        let is_repeat = self.claim(&root)?;
        let name_servers = Vec::from_iter(self.hosts.iter().map(|host| join(host, NAMESRV_PORT))).join(";");
        write_gateway(&secrets, &name_servers)?;
        for (id, address) in (0..).zip(&self.hosts) {
            let (cluster, name_servers) = (self.cluster.clone(), name_servers.clone());
            write_host(
                &secrets,
                &Host { cluster, address: address.clone(), id, name_servers, groups: self.groups() },
            )?;
        }
        let environment = format!(
            "# Source this file to give mqadmin and quorate the cluster and the administrator's credentials.\n\
             export NAMESRV_ADDR={}\nexport QUORATE_CREDENTIALS_FILE={}\n",
            quoted(&name_servers),
            quoted(&format!("{}/secrets/admin.yml", text.trim_end_matches('/')))
        );
        write_new(&secrets.join("env"), environment)?;
        say(&self.instructions(text, is_repeat))
    }

    fn check(&self) -> Result<()> {
        for (option, items) in [("--hosts", &self.hosts), ("--groups", &self.groups)] {
            if let Some((_, item)) = items.iter().enumerate().find(|(at, item)| items[..*at].contains(item)) {
                bail!("{option} lists {item} twice");
            }
        }
        let reason = match self.hosts.len() {
            3 | 5 | 7 => None,
            1 | 2 => Some("a smaller cluster stops when one host fails. For one machine, run quorate up"),
            4 | 6 => Some("an even number tolerates no more failures than one host fewer"),
            _ => Some("every host stores every message, so more hosts only slow a group down"),
        };
        if let Some(reason) = reason {
            bail!("--hosts: expected 3, 5 or 7 hosts, got {}; {reason}", self.hosts.len());
        }
        let groups = self.groups.len();
        ensure!(groups <= GROUPS_MAX, "--groups: expected at most {GROUPS_MAX} groups, got {groups}");
        Ok(())
    }

    /// Records the options in a new directory, or checks that they are the recorded ones. Returns whether they were recorded before.
    fn claim(&self, root: &Path) -> Result<bool> {
        let (hosts, groups) = (self.hosts.join(","), self.groups.join(","));
        let line = format!("quorate init --hosts {hosts} --cluster {} --groups {groups}", self.cluster);
        let record = root.join("secrets/command");
        if let Some(recorded) = read(&record)? {
            ensure!(
                recorded.trim() == line,
                "{} has the files of another cluster, from `{}`; repeat that command, or choose a new directory with --to",
                root.display(),
                recorded.trim()
            );
            return Ok(true);
        }
        for path in ["secrets", "hosts", "gateway"].map(|name| root.join(name)) {
            let is_free = Disk::real().list(&path).is_ok_and(|files| files.is_empty());
            ensure!(is_free, "{} is in use; choose a new directory with --to", path.display());
        }
        make_private(&root.join("secrets"))?;
        write(&record, &format!("{line}\n")).map(|()| false)
    }

    fn groups(&self) -> Vec<Group> {
        let group = |(number, name): (u16, &String)| {
            let peer = |(id, host): (u64, &String)| RaftPeer {
                id,
                address: join(host, RAFT_PORT + GROUP_STEP * number),
            };
            Group {
                name: name.clone(),
                listen_port: LISTEN_PORT + GROUP_STEP * number,
                grpc_port: GRPC_PORT + number,
                peers: (0..).zip(&self.hosts).map(peer).collect(),
                // A preference would only cost a single group a second leader change after each failure.
                preferred_leader: (self.groups.len() > 1)
                    .then(|| u64::from(number) % self.hosts.len() as u64),
            }
        };
        (0..).zip(&self.groups).map(group).collect()
    }

    /// The hosts and the names contain nothing that a shell interprets.
    fn instructions(&self, root: &str, is_repeat: bool) -> String {
        let (hosts, groups) = (self.hosts.join(" "), self.groups.join(","));
        let done = if is_repeat {
            "Kept the existing files, and wrote any missing ones"
        } else {
            "Wrote the bundles"
        };
        let enter = self.to.as_ref().map(|_| format!("  cd {}\n", quoted(root))).unwrap_or_default();
        let target = if hosts.contains(':') { "\"root@[$host]\"" } else { "root@$host" };
        format!(
            "\
{done}:
  hosts/    one for each host
  gateway/  for every application host
  secrets/  for the administrator. Back it up, and keep it off the servers.

Install the package on all hosts. Then copy their bundles, and start the cluster:
{enter}  for host in {hosts}; do rsync -a --chown=quorate:quorate hosts/$host/ {target}:/etc/quorate; done
  for host in {hosts}; do ssh root@$host systemctl enable --now quorate-namesrv quorate-broker; done
  . secrets/env
  mqadmin health -g {groups} --wait

Start a gateway on each application host APP:
  rsync -a --chown=quorate:quorate gateway root@APP:/etc/quorate
  rsync gateway/quorate-gateway root@APP:/etc/default/
  ssh root@APP systemctl enable --now quorate-gateway

Applications use 127.0.0.1:{GATEWAY_PORT} as their name server, or 127.0.0.1:{} as their gRPC endpoint.",
            GATEWAY_PORT + 1
        )
    }
}

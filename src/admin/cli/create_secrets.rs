//! `createSecrets`. `ops/bundle/security.rs` describes its directory.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use clap::builder::PossibleValue;
use quorate_base::env::Disk;
use quorate_config::is_host;
use serde_json::json;

use crate::client::Session;
use crate::ops::bundle::security::{Issuer, Mode, ROTATED, Rotation, known_hosts, saved};
use crate::ops::secrets::{Secrets, between_servers, make_private, read, remove, write};
use crate::program::Output;

impl ValueEnum for Mode {
    fn value_variants<'a>() -> &'a [Self] {
        &[Self::Audit, Self::Permissive, Self::Enforcing]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let (name, help) = match self {
            Self::Audit => ("audit", "Log what would be denied, and serve it"),
            Self::Permissive => ("permissive", "Require credentials, but accept clients without TLS"),
            Self::Enforcing => ("enforcing", "Require credentials and TLS"),
        };
        Some(PossibleValue::new(name).help(help))
    }
}

impl ValueEnum for Rotation {
    fn value_variants<'a>() -> &'a [Self] {
        &[Self::Accept, Self::Use, Self::Finish]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let (name, help) = match self {
            Self::Accept => ("accept", "Servers also accept new secrets"),
            Self::Use => ("use", "They use the new ones, and still accept the old ones"),
            Self::Finish => ("finish", "They accept only the new ones"),
        };
        Some(PossibleValue::new(name).help(help))
    }
}

/// Options of `createSecrets`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Copy DIR/hosts/HOST to /etc/quorate/security.d on each host. A later run keeps the secrets and its options."
)]
pub(super) struct CreateSecrets {
    /// Directory for the secrets. Keep it off the servers
    #[arg(long = "to", value_name = "DIR")]
    to: PathBuf,
    /// Hosts to add, by the address under which they register; separate them with commas
    #[arg(short = 'H', long = "host", value_delimiter = ',', value_name = "HOSTS", value_parser = host)]
    hosts: Vec<String>,
    /// Further names for all certificates, such as a load balancer or a floating address
    #[arg(long = "sharedNames", value_delimiter = ',', value_name = "NAMES", value_parser = host)]
    shared_names: Vec<String>,
    /// What the servers require [default: as before, or enforcing]
    #[arg(long)]
    mode: Option<Mode>,
    /// Take this step in replacing the cluster secret and the inner credentials
    #[arg(long, value_name = "STEP")]
    rotate: Option<Rotation>,
    /// Issue new certificates for all hosts
    #[arg(long)]
    renew: bool,
}

fn host(text: &str) -> Result<String, &'static str> {
    let name = text.trim().trim_matches(['[', ']']);
    let is_name = is_host(name) && !name.contains('/') && !name.starts_with('.');
    is_name.then(|| name.to_owned()).ok_or("expected a host name or an IP address, without a port")
}

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

impl CreateSecrets {
    pub(super) async fn run(self, _: &Session, out: &mut Output<'_>) -> Result<()> {
        let file = |name| self.to.join(name);
        let known = known_hosts(&self.to)?;
        let hosts = BTreeSet::from_iter(known.iter().chain(&self.hosts));
        ensure!(!hosts.is_empty(), "{} has no hosts yet; list them with --host", self.to.display());
        let is_own = file("cluster.secret").exists() || Disk::real().list(&self.to)?.is_empty();
        ensure!(is_own, "{} has other files; choose a new directory", self.to.display());

        Secrets::open(&self.to)?;
        let rotation = self.rotate()?;
        let mut issuer = Issuer::open(&self.to)?;
        issuer.mode = self.mode.unwrap_or(issuer.mode);
        write(&file("mode"), &name_of(&issuer.mode))?;
        let renews = self.renew || !self.shared_names.iter().all(|name| issuer.shared_names.contains(name));
        issuer.shared_names.extend(self.shared_names.iter().cloned());
        for host in &hosts {
            let directory = issuer.write_host(host, renews)?;
            out.line(format_args!("{host}: copy {} to /etc/quorate/security.d", directory.display()))?;
        }
        if self.renew
            && let Some(directory) = issuer.write_gateway(true)?
        {
            out.line(format_args!("Gateways: copy {} to /etc/quorate/gateway", directory.display()))?;
        }
        write(&file("names"), &Vec::from_iter(issuer.shared_names).join("\n"))?;
        let (mode, rotation) = (name_of(&issuer.mode), rotation.as_ref().map(name_of));
        out.line(format_args!("The mode is {mode}. Restart the servers after you have copied the files."))?;
        if let Some(step) = &rotation {
            let next = if step == "accept" { "use" } else { "finish" };
            out.line(format_args!("When all have restarted, continue with --rotate {next}."))?;
        }
        out.line(format_args!("The tools need --credentialsFile {}.", file("admin.yml").display()))?;
        out.json(&json!({ "hosts": hosts, "mode": mode, "rotation": rotation, "credentialsFile": file("admin.yml") }))
    }

    /// Takes the requested step, which may repeat the last one. Returns the step of an unfinished rotation.
    fn rotate(&self) -> Result<Option<Rotation>> {
        let (state, next) = (self.to.join("rotation"), self.to.join("next"));
        let last = saved(&state)?;
        match (last, self.rotate) {
            (_, None) | (None, Some(Rotation::Finish)) => return Ok(last),
            (None, Some(Rotation::Accept)) => {
                make_private(&next)?;
                ROTATED.iter().try_for_each(|name| remove(&next.join(name)))?;
                between_servers(&next)?;
            }
            (Some(Rotation::Use), Some(Rotation::Finish)) => {
                for name in ROTATED {
                    let path = next.join(name);
                    write(
                        &self.to.join(name),
                        &read(&path)?.with_context(|| format!("{} is missing", path.display()))?,
                    )?;
                }
                return remove(&state).map(|()| None);
            }
            (Some(last), Some(step)) if step == last || step == Rotation::Use => {}
            _ => anyhow::bail!(
                "the steps are accept, use and finish, and the last one was {}; nothing was changed",
                name_of(&last.unwrap_or(Rotation::Finish))
            ),
        }
        self.rotate.map(|step| write(&state, &name_of(&step)).map(|()| step)).transpose()
    }
}

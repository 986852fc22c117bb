//! `createSecrets`.
//!
//! Besides the files of `ops/secrets.rs`, the directory has:
//!
//! ```text
//! mode, names     the last --mode and --sharedNames
//! rotation        the last step of an unfinished rotation
//! next/           its new cluster.secret and cluster.yml
//! hosts/HOST/     the security.d of a host
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::ValueEnum;
use quorate_base::env::Disk;
use quorate_config::is_host;
use quorate_protocol::remoting::signature::Credentials;
use serde_json::json;

use crate::client::Session;
use crate::ops::secrets::{Secrets, authority, between_servers, make_private, read, remove, write};
use crate::program::Output;

const CA_NAME: &str = "Quorate cluster CA";
const ROTATED: [&str; 2] = ["cluster.secret", "cluster.yml"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Log what would be denied, and serve it
    Audit,
    /// Require credentials, but accept clients without TLS
    Permissive,
    /// Require credentials and TLS
    Enforcing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Rotation {
    /// Servers also accept new secrets
    Accept,
    /// They use the new ones, and still accept the old ones
    Use,
    /// They accept only the new ones
    Finish,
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

fn saved<T: ValueEnum>(path: &Path) -> Result<Option<T>> {
    let parse =
        |text: String| T::from_str(text.trim(), true).map_err(|error| anyhow!("{}: {error}", path.display()));
    read(path)?.map(parse).transpose()
}

impl CreateSecrets {
    pub(super) async fn run(self, _: &Session, out: &mut Output<'_>) -> Result<()> {
        let (file, disk) = (|name| self.to.join(name), Disk::real());
        let known = disk.list(&file("hosts")).with_context(|| format!("list {}", self.to.display()))?;
        let known = Vec::from_iter(
            known
                .iter()
                .filter(|path| path.is_dir())
                .filter_map(|path| host(path.file_name()?.to_str()?).ok()),
        );
        let hosts = BTreeSet::from_iter(known.iter().chain(&self.hosts));
        ensure!(!hosts.is_empty(), "{} has no hosts yet; list them with --host", self.to.display());
        // A new secret or CA would lock the servers out of their cluster.
        for name in ["ca.key", "ca.pem", "admin.yml"].into_iter().chain(ROTATED).filter(|_| !known.is_empty())
        {
            ensure!(
                file(name).exists(),
                "{} is missing; restore it, or start in a new directory",
                file(name).display()
            );
        }
        let is_own = file("cluster.secret").exists() || disk.list(&self.to)?.is_empty();
        ensure!(is_own, "{} has other files; choose a new directory", self.to.display());

        Secrets::open(&self.to)?;
        let rotation = self.rotate()?;
        let (secrets, authority) = (Secrets::open(&self.to)?, authority(&self.to, CA_NAME, || Ok(()))?);
        let next =
            rotation.map(|step| between_servers(&file("next")).map(|next| (step, next))).transpose()?;
        let mode = self.mode.or(saved(&file("mode"))?).unwrap_or(Mode::Enforcing);
        write(&file("mode"), &name_of(&mode))?;
        let earlier = read(&file("names"))?.unwrap_or_default();
        let names = BTreeSet::from_iter(earlier.lines().chain(self.shared_names.iter().map(String::as_str)));
        let renews = self.renew || names.len() != earlier.lines().count();
        let (common, of_brokers) = settings(&secrets, mode, next);
        for host in &hosts {
            let directory = file("hosts").join(host);
            make_private(&directory)?;
            if renews || !directory.join("server.pem").exists() {
                let listed =
                    [host.as_str(), "localhost", "127.0.0.1"].into_iter().chain(names.iter().copied());
                let identity = authority.issue(host, &Vec::from_iter(listed.map(str::to_owned)))?;
                remove(&directory.join("server.pem"))?;
                write(&directory.join("server.key"), &identity.key)?;
                write(&directory.join("server.pem"), &identity.certificate)?;
            }
            write(&directory.join("ca.pem"), &read(&file("ca.pem"))?.unwrap_or_default())?;
            write(&directory.join("namesrv.conf"), &common)?;
            write(&directory.join("broker.conf"), &format!("{common}{of_brokers}"))?;
            out.line(format_args!("{host}: copy {} to /etc/quorate/security.d", directory.display()))?;
        }
        write(&file("names"), &Vec::from_iter(names).join("\n"))?;
        let (mode, rotation) = (name_of(&mode), rotation.as_ref().map(name_of));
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

/// Returns the settings of all servers, and the further ones of brokers.
fn settings(
    secrets: &Secrets,
    mode: Mode,
    next: Option<(Rotation, (String, Credentials))>,
) -> (String, String) {
    let (old, old_key) = (&secrets.cluster, secrets.inner.secret_key.expose());
    let mut inner = json!({ "accessKey": secrets.inner.access_key, "secretKey": old_key });
    let mut cluster = old.clone();
    if let Some((step, (new, credentials))) = &next {
        let new_key = credentials.secret_key.expose();
        let (used, accepted) = if *step == Rotation::Use { (new_key, old_key) } else { (old_key, new_key) };
        (inner["secretKey"], inner["alternateSecretKey"]) = (used.into(), accepted.into());
        cluster = format!("{new},{old}");
    }
    let admin =
        json!({ "username": secrets.admin.access_key, "password": secrets.admin.secret_key.expose() });
    let (is_audit, tls) =
        (mode == Mode::Audit, if mode == Mode::Enforcing { "enforcing" } else { "permissive" });
    let common = format!(
        "# Written by mqadmin createSecrets, which overwrites changes.\n\
         authenticationEnabled=true\nauthAuditOnly={is_audit}\ninitAuthenticationUser={admin}\n\
         innerClientAuthenticationCredentials={inner}\ntls.enable={}\ntls.server.mode={tls}\n\
         tls.server.certPath=server.pem\ntls.server.keyPath=server.key\ntls.client.trustCertPath=ca.pem\n",
        !is_audit
    );
    // A backslash is an escape in a properties file.
    (common.replace('\\', "\\\\"), format!("authorizationEnabled=true\nclusterSecret={cluster}\n"))
}

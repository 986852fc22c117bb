//! `createUser`, `updateUser`, `deleteUser`, `getUser`, `listUser`, `copyUser`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, anyhow, ensure};
use quorate_protocol::remoting::body::UserInfo;

use super::change::no_count;
use super::effect::DryRun;
use super::options::Where;
use crate::client::{Session, only};
use crate::ops::access::{self, Change, Entry, Filter, MASK};
use crate::ops::broker::group_state;
use crate::ops::change::{self as path, Danger, Plan};
use crate::program::Output;

/// A password, which need not appear on the command line.
#[derive(Debug, clap::Args)]
#[group(skip)]
struct Password {
    /// Password; other local users can see it in the process list, so prefer --passwordFile
    #[arg(short = 'p', long, conflicts_with = "password_file")]
    password: Option<String>,
    /// File whose first line is the password; - reads standard input
    #[arg(long = "passwordFile", value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl Password {
    fn read(self) -> Result<Option<String>> {
        let text = match (self.password, self.password_file) {
            (Some(password), _) => password,
            (None, Some(file)) => access::read_password(&file)?,
            (None, None) => return Ok(None),
        };
        ensure!(!text.trim().is_empty(), "the password is empty");
        Ok(Some(text.trim().to_owned()))
    }
}

/// Options of `createUser`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("secret").required(true).args(["password", "password_file"]))]
pub(super) struct CreateUser {
    #[command(flatten)]
    target: ChangeTarget,
    /// User name, which clients use as their access key
    #[arg(short = 'u', long)]
    username: String,
    #[command(flatten)]
    password: Password,
    /// User type; a Super user needs no ACL [default: Normal]
    #[arg(short = 't', long = "userType", value_parser = ["Normal", "Super"], ignore_case = true)]
    user_type: Option<String>,
}

impl CreateUser {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let user = UserInfo {
            username: Some(self.username.trim().to_owned()),
            password: self.password.read()?,
            user_type: self.user_type,
            user_status: None,
        };
        change(session, &self.target, Change::CreateUser(user), "create user", out).await
    }
}

/// Options of `updateUser`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true)
    .args(["password", "password_file", "user_type", "user_status"]))]
pub(super) struct UpdateUser {
    #[command(flatten)]
    target: ChangeTarget,
    /// User name
    #[arg(short = 'u', long)]
    username: String,
    #[command(flatten)]
    password: Password,
    /// User type; a Super user needs no ACL
    #[arg(short = 't', long = "userType", value_parser = ["Normal", "Super"], ignore_case = true)]
    user_type: Option<String>,
    /// User status; the requests of a disabled user are rejected
    #[arg(short = 's', long = "userStatus", value_parser = ["enable", "disable"], ignore_case = true)]
    user_status: Option<String>,
}

impl UpdateUser {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let user = UserInfo {
            username: Some(self.username.trim().to_owned()),
            password: self.password.read()?,
            user_type: self.user_type,
            user_status: self.user_status,
        };
        change(session, &self.target, Change::UpdateUser(user), "update user", out).await
    }
}

/// Options of `deleteUser`.
#[derive(Debug, clap::Args)]
pub(super) struct DeleteUser {
    #[command(flatten)]
    target: ChangeTarget,
    /// User name
    #[arg(short = 'u', long)]
    username: String,
}

impl DeleteUser {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        change(session, &self.target, Change::DeleteUser(self.username.trim().to_owned()), "delete user", out)
            .await
    }
}

/// Options of `getUser`.
#[derive(Debug, clap::Args)]
pub(super) struct GetUser {
    #[command(flatten)]
    target: Where,
    /// User name
    #[arg(short = 'u', long)]
    username: String,
    /// Print the password instead of ******
    #[arg(long = "showPassword")]
    show_password: bool,
}

impl GetUser {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let name = self.username.trim();
        let user = first::<UserInfo>(session, &self.target, name, out).await?;
        let mut users = [user.ok_or_else(|| anyhow!("user {name:?} was not found"))?];
        print(&mut users, self.show_password, out)?;
        out.json(&users[0])
    }
}

/// Options of `listUser`.
#[derive(Debug, clap::Args)]
pub(super) struct ListUser {
    #[command(flatten)]
    target: Where,
    /// List only the users whose name contains this text
    #[arg(short = 'f', long)]
    filter: Option<String>,
    /// Print passwords instead of ******
    #[arg(long = "showPassword")]
    show_password: bool,
}

impl ListUser {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let filter = Filter { name: self.filter.as_deref(), resource: None };
        let mut all = lists::<UserInfo>(session, &self.target, filter, out).await?;
        for (address, users) in all.iter_mut().filter(|(_, users)| !users.is_empty()) {
            print(users, self.show_password, out)?;
            if self.target.broker.is_none() {
                out.line(format_args!("get user from {address} success."))?;
            }
        }
        out.json(&all)
    }
}

/// The two brokers of `copyUser` and `copyAcl`. Both must accept the same credentials.
#[derive(Debug, clap::Args)]
pub(super) struct Transfer {
    /// Address of the source broker (HOST:PORT)
    #[arg(short = 'f', long = "fromBroker")]
    pub(super) from: String,
    /// Address of the target broker (HOST:PORT); it must accept the same credentials as the source
    #[arg(short = 't', long = "toBroker")]
    pub(super) to: String,
}

impl Transfer {
    /// Copies the named entries, or all if there are no names. An entry that fails is a problem of the command.
    pub(super) async fn run<T: Entry>(
        &self,
        names: &[String],
        session: &Session,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let (from, to, noun) = (self.from.trim(), self.to.trim(), T::NOUN);
        let mut entries: Vec<T> = Vec::new();
        if names.is_empty() {
            entries = access::list(session, &only(from), Filter::default()).await?;
            // Each broker takes its inner user from its configuration.
            for address in [from, to] {
                let inner = group_state(session, &only(address)).await?.inner_user;
                entries.retain(|entry| inner.as_deref() != Some(entry.name()));
            }
        }
        for name in names {
            match access::get(session, &only(from), name.trim()).await? {
                Some(entry) => entries.push(entry),
                None => out.problem(&anyhow!("{noun} {name:?} was not found at {from}")),
            }
        }
        let mut copied = Vec::new();
        for entry in &entries {
            let name = entry.name();
            match access::copy(session, to, entry).await {
                Ok(()) => {
                    out.line(format_args!("copy {noun} of {name} from {from} to {to} success."))?;
                    copied.push(name);
                }
                Err(error) => out.problem(&error.context(format!("copy {noun} {name:?}"))),
            }
        }
        out.json(&serde_json::json!({ "from": from, "to": to, "copied": copied }))
    }
}

/// Options of `copyUser`.
#[derive(Debug, clap::Args)]
pub(super) struct CopyUser {
    #[command(flatten)]
    transfer: Transfer,
    /// User names, separated by commas [default: all but the inner user]
    #[arg(short = 'u', long, value_delimiter = ',')]
    usernames: Vec<String>,
}

impl CopyUser {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.transfer.run::<UserInfo>(&self.usernames, session, out).await
    }
}

fn print(users: &mut [UserInfo], shows_passwords: bool, out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[16, 22, 22, 22];
    out.titles(WIDTHS, "#UserName|#Password|#UserType|#UserStatus")?;
    for user in users {
        if !shows_passwords {
            user.password = Some(MASK.to_owned());
        }
        let cells = [&user.username, &user.password, &user.user_type, &user.user_status];
        let [name, password, kind, status] = cells.map(|cell| cell.as_deref().unwrap_or("null"));
        out.row(WIDTHS, &[&name, &password, &kind, &status])?;
    }
    Ok(())
}

#[derive(Debug, clap::Args)]
pub(super) struct ChangeTarget {
    #[command(flatten)]
    brokers: Where,
    #[command(flatten)]
    mode: DryRun,
}

/// Applies a change on masters and slaves, and prints the result.
pub(super) async fn change(
    session: &Session,
    target: &ChangeTarget,
    change: Change,
    what: &str,
    out: &mut Output<'_>,
) -> Result<()> {
    let scope = target.brokers.scope(session, out).await?;
    scope
        .require_all()
        .map_err(|error| anyhow!("{error}; or use -b HOST:PORT to change a single broker group"))?;
    let plan = Plan::of(session, scope, path::Change::Access(change)).await?;
    let report = async |done: &[String], out: &mut Output<'_>| {
        for address in done {
            out.line(format_args!("{what} to {address} success."))?;
        }
        out.json(&serde_json::json!({ "brokers": done }))
    };
    // The command line names the user, also if it is the caller.
    target.mode.apply(session, (&plan, &[Some(Danger::LockOut)]), out, no_count(), report).await
}

/// Returns the entry from the first master that has it.
pub(super) async fn first<T: Entry>(
    session: &Session,
    target: &Where,
    name: &str,
    out: &mut Output<'_>,
) -> Result<Option<T>> {
    let mut failure = None;
    for address in target.masters(session, out).await? {
        match access::get(session, &only(&address), name).await {
            Ok(None) => {}
            Ok(found) => return Ok(found),
            Err(error) => failure = Some(error),
        }
    }
    failure.map_or(Ok(None), Err)
}

/// Returns the list of every master, because each group has its own users and ACLs.
pub(super) async fn lists<T: Entry>(
    session: &Session,
    target: &Where,
    filter: Filter<'_>,
    out: &mut Output<'_>,
) -> Result<BTreeMap<String, Vec<T>>> {
    let mut all = BTreeMap::new();
    for address in target.masters(session, out).await? {
        let entries = access::list(session, &only(&address), filter).await;
        match entries {
            Ok(entries) => drop(all.insert(address, entries)),
            Err(error) => out.problem(&error),
        }
    }
    Ok(all)
}

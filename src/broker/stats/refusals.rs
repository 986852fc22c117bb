//! Remembers the requests of producers and consumers that this replica has recently rejected for a reason that a retry cannot end.
//!
//! Many clients only write such an error to a log file of their own.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use quorate_base::env::lock;
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::body::Refusal;
use tokio::time::Instant;

use crate::error::Error;

const REMEMBERED: Duration = Duration::from_secs(300);
/// Each user has as many, and so have all clients without one together.
const PER_USER_MAX: usize = 64;
const USERS_MAX: usize = 256;
const TEXT_BYTES_MAX: usize = 300;

/// Who has sent which request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Refused<'a> {
    pub(crate) request: &'static str,
    /// Only a verified name.
    pub(crate) user: Option<&'a str>,
    pub(crate) group: Option<&'a str>,
    pub(crate) topic: Option<&'a str>,
    pub(crate) address: IpAddr,
}

type ByUser = BTreeMap<Option<String>, Vec<(Refusal, Instant)>>;

#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<ByUser>);

impl Refusals {
    /// Records an error if the client or an operator has to change something.
    pub(crate) fn note(&self, refused: Refused<'_>, error: &Error) {
        let is_lasting = matches!(
            error,
            Error::Denied { .. }
                | Error::NoPermission(_)
                | Error::PullForbidden { .. }
                | Error::MessageIllegal(_)
                | Error::GroupNotExist(_)
                | Error::SubscriptionParse(_)
                | Error::FilterNotExist(_)
                | Error::NotBuilt(_)
        );
        let short = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let name = |text: Option<&str>| text.filter(|text| !text.is_empty()).map(short);
        let group = if is_lasting { name(refused.group).map(Group::from) } else { return };
        if group.as_ref().is_some_and(Group::is_built_in) {
            return;
        }
        let mut new = Refusal {
            request: refused.request.into(),
            user: name(refused.user),
            group,
            topic: name(refused.topic).map(Topic::from),
            address: refused.address.to_string(),
            reason: short(&error.to_string()),
            count: 1,
            age_ms: 0,
        };
        let mut table = lock(&self.0);
        if table.len() >= USERS_MAX && !table.contains_key(&new.user) {
            table.retain(|_, all| all.last().is_some_and(|(_, at)| at.elapsed() < REMEMBERED));
            if table.len() >= USERS_MAX {
                return;
            }
        }
        let own = table.entry(new.user.clone()).or_default();
        own.retain(|(_, at)| at.elapsed() < REMEMBERED);
        new.count += own
            .extract_if(.., |(known, _)| known.subject() == new.subject())
            .map(|(known, _)| known.count)
            .sum::<u64>();
        own.drain(..(own.len() + 1).saturating_sub(PER_USER_MAX));
        own.push((new, Instant::now()));
    }

    pub(crate) fn recent(&self) -> Vec<Refusal> {
        let table = lock(&self.0);
        let recent = table.values().flatten().filter(|(_, at)| at.elapsed() < REMEMBERED);
        recent
            .map(|(refusal, at)| Refusal {
                age_ms: at.elapsed().as_millis().try_into().unwrap_or(i64::MAX),
                ..refusal.clone()
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_are_counted_bounded_per_user_and_forgotten() {
        let (refusals, denied) = (Refusals::default(), Error::NoPermission("no".into()));
        let of = |user, topic| Refused {
            request: "SEND",
            user,
            group: None,
            topic: Some(topic),
            address: [127, 0, 0, 1].into(),
        };
        refusals.note(of(Some("app"), "T"), &denied);
        refusals.note(of(Some("app"), "T"), &denied);
        refusals.note(of(Some("app"), "U"), &Error::Busy("later".into()));
        let topics = Vec::from_iter((0..1000).map(|number| number.to_string()));
        topics.iter().for_each(|topic| refusals.note(of(None, topic), &denied));
        let recent = refusals.recent();
        assert_eq!((recent.len(), recent.last().unwrap().count), (PER_USER_MAX + 1, 2));
        tokio::time::advance(REMEMBERED).await;
        assert_eq!(refusals.recent(), []);
    }
}

//! The policies of an ACL 2.0 user, and their evaluation. Source: RocketMQ `Acl`, `AclAuthorizationHandler`.

use std::net::IpAddr;

use ipnet::IpNet;
use quorate_base::model::limits::{self, Exceeded};
use quorate_config::parse_network;
use quorate_protocol::remoting::body::{PolicyEntryInfo, PolicyInfo};
use serde::{Deserialize, Serialize};

use super::resource::{Action, Pattern, Precedence, Resource, ResourceType, named};

named! {
    /// Default entries apply only if no Custom entry matches.
    pub PolicyType, "policy type" {
        Custom = "Custom",
        Default = "Default",
    }
}

named! {
    /// Sorted in order of precedence among entries for the same resource.
    pub(crate) Decision, "decision" {
        Deny = "Deny",
        Allow = "Allow",
    }
}

impl PolicyType {
    /// Parses the field of a request, in which no value means Custom.
    pub fn of_field(text: Option<&str>) -> Result<Self, String> {
        text.filter(|text| !text.trim().is_empty()).map_or(Ok(Self::Custom), Self::parse)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) pattern: Pattern,
    pub(super) actions: Vec<Action>,
    /// Empty matches every address.
    pub(super) sources: Vec<IpNet>,
    pub(super) decision: Decision,
}

impl Entry {
    fn parse(info: &PolicyEntryInfo) -> Result<Self, String> {
        let pattern = Pattern::parse(info.resource.as_deref().ok_or("The resource is null.")?)?;
        if info.actions.is_empty() {
            return Err("The actions is empty.".into());
        }
        let mut actions =
            info.actions.iter().map(|text| Action::parse(text)).collect::<Result<Vec<_>, _>>()?;
        actions.sort_unstable();
        actions.dedup();
        let source = |text: &String| {
            parse_network(text.trim()).ok_or_else(|| {
                format!("The source ip is invalid: {text:?} is not an IP address or a CIDR block.")
            })
        };
        let sources = info.source_ips.iter().map(source).collect::<Result<_, _>>()?;
        let decision = Decision::parse(info.decision.as_deref().ok_or("The decision is null.")?)?;
        Ok(Self { pattern, actions, sources, decision })
    }

    fn info(&self) -> PolicyEntryInfo {
        let source = |network: &IpNet| match network.prefix_len() == network.max_prefix_len() {
            true => network.addr().to_string(),
            false => network.to_string(),
        };
        PolicyEntryInfo {
            actions: self.actions.iter().map(Action::to_string).collect(),
            decision: Some(self.decision.to_string()),
            resource: Some(self.pattern.to_string()),
            source_ips: self.sources.iter().map(source).collect(),
        }
    }

    fn applies(&self, resource: Resource<'_>, actions: &[Action], source: IpAddr) -> bool {
        self.pattern.matches(resource)
            && self.actions.iter().any(|own| *own == Action::All || actions.contains(own))
            && (self.sources.is_empty() || self.sources.iter().any(|network| network.contains(&source)))
    }
}

/// The entries of one policy type, sorted by precedence, so that the first one that applies decides.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Policy(Vec<Entry>);

impl Policy {
    fn new(mut entries: Vec<Entry>) -> Self {
        entries
            .sort_by(|a, b| (a.pattern.precedence(), a.decision).cmp(&(b.pattern.precedence(), b.decision)));
        Self(entries)
    }

    fn entries_for(&self, precedence: &Precedence<'_>) -> &[Entry] {
        let rest = &self.0[self.0.partition_point(|entry| entry.pattern.precedence() < *precedence)..];
        &rest[..rest.partition_point(|entry| entry.pattern.precedence() == *precedence)]
    }

    fn decide(&self, resource: Resource<'_>, actions: &[Action], source: IpAddr) -> Option<Decision> {
        let (kind, name) = resource.parts();
        let wildcards = self.0.partition_point(|entry| matches!(entry.pattern, Pattern::Literal(..)));
        let mut candidates =
            self.entries_for(&Precedence::Literal(kind, name)).iter().chain(&self.0[wildcards..]);
        candidates.find(|entry| entry.applies(resource, actions, source)).map(|entry| entry.decision)
    }

    fn merged(&self, newer: &Self) -> Self {
        let kept = self.0.iter().filter(|entry| newer.entries_for(&entry.pattern.precedence()).is_empty());
        Self::new(kept.chain(&newer.0).cloned().collect())
    }
}

/// All policies of one user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<PolicyInfo>", into = "Vec<PolicyInfo>")]
pub struct Acl {
    custom: Policy,
    default: Policy,
}

impl Acl {
    pub(super) fn new(custom: Vec<Entry>, default: Vec<Entry>) -> Self {
        Self { custom: Policy::new(custom), default: Policy::new(default) }
    }

    pub fn parse(policies: &[PolicyInfo]) -> Result<Self, String> {
        let (mut custom, mut default) = (Vec::new(), Vec::new());
        for policy in policies {
            let entries = match PolicyType::of_field(policy.policy_type.as_deref())? {
                PolicyType::Custom => &mut custom,
                PolicyType::Default => &mut default,
            };
            for entry in &policy.entries {
                entries.push(Entry::parse(entry)?);
            }
        }
        Ok(Self::new(custom, default))
    }

    /// Returns the entries whose resource contains `resource_filter`, without empty policies.
    pub fn infos(&self, resource_filter: &str) -> Vec<PolicyInfo> {
        let info = |(kind, policy): (PolicyType, &Policy)| {
            let entries = policy.0.iter().filter(|entry| entry.pattern.to_string().contains(resource_filter));
            PolicyInfo { entries: entries.map(Entry::info).collect(), policy_type: Some(kind.to_string()) }
        };
        let policies = [(PolicyType::Custom, &self.custom), (PolicyType::Default, &self.default)];
        policies.into_iter().map(info).filter(|policy| !policy.entries.is_empty()).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.entries().next().is_none()
    }

    /// Returns the decision of the most specific entry that matches any of `actions`.
    pub(super) fn decide(
        &self,
        resource: Resource<'_>,
        actions: &[Action],
        source: IpAddr,
    ) -> Option<Decision> {
        self.custom
            .decide(resource, actions, source)
            .or_else(|| self.default.decide(resource, actions, source))
    }

    /// Returns this ACL with the entries of `newer`, which replace those of the same policy type and resource.
    pub(super) fn merged(&self, newer: &Self) -> Self {
        Self { custom: self.custom.merged(&newer.custom), default: self.default.merged(&newer.default) }
    }

    pub(super) fn remove(&mut self, kind: PolicyType, pattern: &Pattern) {
        let policy = match kind {
            PolicyType::Custom => &mut self.custom,
            PolicyType::Default => &mut self.default,
        };
        policy.0.retain(|entry| entry.pattern != *pattern);
    }

    /// Rejects entries that look like a protection but can never apply. Stored ones are not checked, so they still load.
    pub fn check_effective(&self) -> Result<(), String> {
        self.entries().try_for_each(|Entry { pattern, decision, .. }| {
            let (Pattern::Literal(kind, name) | Pattern::Prefix(kind, name)) = pattern else { return Ok(()) };
            let remedy = match (kind, Resource::of_topic(name), decision) {
                (ResourceType::Namespace, ..) => {
                    "brokers do not separate namespaces; use prefixes such as Topic:team* and Group:team*"
                }
                (ResourceType::Topic, Resource::Group(_), Decision::Deny) => {
                    "a retry topic counts as its consumer group; deny Group:NAME instead"
                }
                _ => return Ok(()),
            };
            Err(format!("the resource {pattern} matches no request, because {remedy}"))
        })
    }

    pub(super) fn check_limits(&self) -> Result<(), Exceeded> {
        self.entries().try_for_each(|entry| {
            limits::RESOURCE_NAME.check_len(entry.pattern.name())?;
            limits::SOURCE_ADDRESSES.check(entry.sources.len())
        })
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.custom.0.iter().chain(&self.default.0)
    }
}

impl TryFrom<Vec<PolicyInfo>> for Acl {
    type Error = String;

    fn try_from(policies: Vec<PolicyInfo>) -> Result<Self, String> {
        Self::parse(&policies)
    }
}

impl From<Acl> for Vec<PolicyInfo> {
    fn from(acl: Acl) -> Self {
        acl.infos("")
    }
}

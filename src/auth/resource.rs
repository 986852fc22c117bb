//! Resources, the patterns that match them, and actions. Source: RocketMQ `Resource`, `Action`.

use std::cmp::Reverse;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares an enum whose variants have names on the wire. Parsing ignores case, as in Apache RocketMQ.
macro_rules! named {
    ($(#[$doc:meta])* $vis:vis $name:ident, $what:literal { $($(#[$of_variant:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        $vis enum $name { $($(#[$of_variant])* $variant,)+ }

        impl $name {
            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }

            pub(crate) fn parse(text: &str) -> Result<Self, String> {
                let all = [$(Self::$variant,)+];
                all.into_iter().find(|known| known.name().eq_ignore_ascii_case(text.trim())).ok_or_else(|| {
                    format!("unknown {} {:?} (known: {})", $what, text, all.map(Self::name).join(", "))
                })
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}
pub(super) use named;

named! {
    /// What a request does to a resource.
    pub Action, "action" {
        /// In a policy: every action.
        All = "All",
        Pub = "Pub",
        Sub = "Sub",
        Create = "Create",
        Update = "Update",
        Delete = "Delete",
        Get = "Get",
        List = "List",
    }
}

named! {
    pub ResourceType, "resource type" {
        Cluster = "Cluster",
        /// No request needs it. Only stored policies can have it.
        Namespace = "Namespace",
        Topic = "Topic",
        Group = "Group",
    }
}

/// What a request accesses. The name `*` stands for all resources of a type; only `Type:*` and `*` grant it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    Cluster(&'a str),
    Topic(&'a str),
    Group(&'a str),
}

impl<'a> Resource<'a> {
    /// Returns the resource that guards a topic: the owning group for a retry topic, otherwise the topic itself.
    pub fn of_topic(topic: &'a str) -> Self {
        match topic.strip_prefix("%RETRY%") {
            Some(name) => Self::Group(name.split_once('+').map_or(name, |(group, _)| group)),
            None => Self::Topic(topic),
        }
    }

    pub(super) fn parts(self) -> (ResourceType, &'a str) {
        match self {
            Self::Cluster(name) => (ResourceType::Cluster, name),
            Self::Topic(name) => (ResourceType::Topic, name),
            Self::Group(name) => (ResourceType::Group, name),
        }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = self.parts();
        write!(f, "{kind}:{name}")
    }
}

/// The resources that a policy entry applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Pattern {
    Literal(ResourceType, String),
    /// An empty prefix matches every resource of the type.
    Prefix(ResourceType, String),
    Any,
}

/// Orders patterns from the most to the least specific.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence<'a> {
    Literal(ResourceType, &'a str),
    Prefix(Reverse<usize>, ResourceType, &'a str),
    Any,
}

impl Pattern {
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text == "*" {
            return Ok(Self::Any);
        }
        let invalid = || {
            format!(
                "invalid resource {text:?}; expected *, Type:*, Type:prefix* or Type:name, such as Topic:orders"
            )
        };
        let (kind, name) = text.split_once(':').ok_or_else(invalid)?;
        let (kind, name) = (ResourceType::parse(kind)?, name.trim());
        let stem = name.strip_suffix('*').unwrap_or(name);
        // Such a pattern matches nothing, so a Deny entry with it would silently protect nothing.
        if name.is_empty() || stem.contains(|c: char| c == '*' || c.is_control()) {
            return Err(invalid());
        }
        Ok(if stem == name { Self::Literal(kind, stem.into()) } else { Self::Prefix(kind, stem.into()) })
    }

    pub(super) fn matches(&self, resource: Resource<'_>) -> bool {
        let (kind, name) = resource.parts();
        match self {
            Self::Literal(own, literal) => *own == kind && literal == name,
            Self::Prefix(own, prefix) => *own == kind && name.starts_with(prefix),
            Self::Any => true,
        }
    }

    pub(super) fn precedence(&self) -> Precedence<'_> {
        match self {
            Self::Literal(kind, name) => Precedence::Literal(*kind, name),
            Self::Prefix(kind, prefix) => Precedence::Prefix(Reverse(prefix.len()), *kind, prefix),
            Self::Any => Precedence::Any,
        }
    }

    pub(super) fn name(&self) -> &str {
        match self {
            Self::Literal(_, name) | Self::Prefix(_, name) => name,
            Self::Any => "",
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Literal(kind, name) => write!(f, "{kind}:{name}"),
            Self::Prefix(kind, prefix) => write!(f, "{kind}:{prefix}*"),
            Self::Any => f.write_str("*"),
        }
    }
}

impl TryFrom<String> for Pattern {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.to_string()
    }
}

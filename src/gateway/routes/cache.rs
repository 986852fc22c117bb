//! The latest responses to lookups, which the gateway serves while no name server responds.
//!
//! A response is served only for a lookup that a name server has allowed: one with the same signature, or one that needed none.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use quorate_protocol::remoting::Command;
use quorate_protocol::remoting::signature::CREDENTIAL_FIELDS;

const BYTES_MAX: usize = 16 << 20;
/// The memory of an entry apart from its strings and its body.
const ENTRY_BYTES: usize = 512;
/// The fields that determine a response.
const LOOKUP_FIELDS: [&str; 3] = ["topic", "__ZONE_MODE", "__ZONE_NAME"];

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Lookup {
    code: i32,
    /// Name servers may reject plaintext.
    is_tls: bool,
    fields: [Option<String>; 3],
    credentials: [Option<String>; 3],
}

impl Lookup {
    pub(super) fn new(request: &Command, is_tls: bool) -> Self {
        let values = |names: [&str; 3]| names.map(|name| request.ext_fields.get(name).map(str::to_owned));
        Self {
            code: request.code,
            is_tls,
            fields: values(LOOKUP_FIELDS),
            credentials: values(CREDENTIAL_FIELDS),
        }
    }

    fn unsigned(&self) -> Self {
        Self { credentials: Default::default(), ..self.clone() }
    }

    fn bytes_with(&self, body: &Bytes) -> usize {
        let strings: usize = self.fields.iter().chain(&self.credentials).flatten().map(String::len).sum();
        ENTRY_BYTES + 2 * strings + body.len()
    }
}

/// When it is full, it drops the entry that was stored longest ago.
#[derive(Debug, Default)]
pub(super) struct Cache {
    /// Each body with its key in `by_age`.
    entries: HashMap<Lookup, (u64, Bytes)>,
    by_age: BTreeMap<u64, Lookup>,
    bytes: usize,
}

impl Cache {
    pub(super) fn get(&self, lookup: &Lookup) -> Option<Bytes> {
        let (_, body) = self.entries.get(lookup).or_else(|| self.entries.get(&lookup.unsigned()))?;
        Some(body.clone())
    }

    pub(super) fn insert(&mut self, lookup: Lookup, body: Bytes) {
        self.remove(&lookup);
        self.bytes += lookup.bytes_with(&body);
        let age = self.by_age.last_key_value().map_or(0, |(age, _)| age + 1);
        self.by_age.insert(age, lookup.clone());
        self.entries.insert(lookup, (age, body));
        while self.bytes > BYTES_MAX
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.remove(&oldest);
        }
    }

    /// Forgets what [`Cache::get`] would return for a lookup that the name servers have rejected.
    pub(super) fn reject(&mut self, lookup: &Lookup) {
        self.remove(lookup);
        self.remove(&lookup.unsigned());
    }

    fn remove(&mut self, lookup: &Lookup) {
        if let Some((age, body)) = self.entries.remove(lookup) {
            self.by_age.remove(&age);
            self.bytes -= lookup.bytes_with(&body);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::remoting::RequestCode;

    use super::*;

    #[test]
    fn a_full_cache_drops_the_oldest_route() {
        let lookup = |topic| {
            Lookup::new(&Command::request(RequestCode::GetRouteinfoByTopic).with_field("topic", topic), false)
        };
        let (mut cache, body) = (Cache::default(), Bytes::from(vec![0; BYTES_MAX / 3]));
        for topic in ["a", "b", "a", "c"] {
            cache.insert(lookup(topic), body.clone());
        }
        assert_eq!(["a", "b", "c"].map(|topic| cache.get(&lookup(topic)).is_some()), [true, false, true]);
    }
}

//! Search, order and pagination of the lists of topics, groups and users.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::{Error, Result};

const LIMIT_MAX: usize = 10_000;

/// The query parameters of a list.
#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Listing {
    /// A substring of the name, in any case.
    search: String,
    /// `name` for ascending names, or a numeric field for descending values.
    sort: String,
    offset: usize,
    limit: usize,
    /// Whether to include the topics and groups that brokers create for themselves.
    system: bool,
}

impl Default for Listing {
    fn default() -> Self {
        Self { search: String::new(), sort: "name".into(), offset: 0, limit: 50, system: false }
    }
}

/// An item of a list.
pub(super) trait Row: Serialize + Sized + 'static {
    /// The numeric fields by which the list can be sorted.
    const SORT_KEYS: &'static [SortKey<Self>];

    fn name(&self) -> &str;

    fn is_system(&self) -> bool {
        false
    }
}

pub(super) type SortKey<R> = (&'static str, fn(&R) -> f64);

impl Listing {
    /// Returns the requested page, and the number of rows that match.
    pub(super) fn page<R: Row>(&self, rows: &[R]) -> Result<Value> {
        if !(1..=LIMIT_MAX).contains(&self.limit) {
            return Err(Error::bad_request(format!("limit is {}; use 1 to {LIMIT_MAX}", self.limit)));
        }
        let key = R::SORT_KEYS.iter().find(|(name, _)| *name == self.sort).map(|(_, key)| key);
        if key.is_none() && self.sort != "name" {
            let known: Vec<_> =
                ["name"].into_iter().chain(R::SORT_KEYS.iter().map(|(name, _)| *name)).collect();
            let (sort, known) = (&self.sort, known.join(", "));
            return Err(Error::bad_request(format!("unknown sort order \"{sort}\" (known: {known})")));
        }
        let search = self.search.trim().to_lowercase();
        let mut matches: Vec<&R> = rows
            .iter()
            .filter(|row| self.system || !row.is_system())
            .filter(|row| search.is_empty() || row.name().to_lowercase().contains(&search))
            .collect();
        matches.sort_by(|a, b| {
            key.map_or(Ordering::Equal, |key| key(b).total_cmp(&key(a))).then_with(|| a.name().cmp(b.name()))
        });
        let items: Vec<_> = matches.iter().skip(self.offset).take(self.limit).collect();
        Ok(json!({ "total": matches.len(), "offset": self.offset, "items": items }))
    }
}

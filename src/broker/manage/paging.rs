//! Pagination of the topic and group tables. Source: RocketMQ `TopicConfigManager.subTopicConfigTable`.

use std::ops::Range;

use quorate_base::model::DataVersion;
use quorate_protocol::remoting::json;

/// The maximum number of entries per page, as in RocketMQ's `splitMetadataSize`.
const PAGE_MAX: usize = 2000;

/// A requested page. The default requests the whole table, as old peers do.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) first: Option<i32>,
    pub(crate) max: Option<i32>,
    /// The data version of the previous pages, as JSON.
    pub(crate) version: Option<String>,
}

impl Page {
    /// Returns the positions of this page in a table, or those of the first page if the table changed after the previous pages.
    pub(crate) fn of(&self, len: usize, version: DataVersion) -> Range<usize> {
        if self.first.is_none() && self.max.is_none() && self.version.is_none() {
            return 0..len;
        }
        let known = self.version.as_deref().and_then(|text| json::from_str::<DataVersion>(text).ok());
        let wanted = usize::try_from(self.first.unwrap_or(0)).unwrap_or(0);
        let first = if known == Some(version) { wanted } else { 0 };
        let mut count = usize::try_from(self.max.unwrap_or(i32::MAX)).unwrap_or(0).clamp(1, PAGE_MAX);
        if len.saturating_sub(first) == count + 1 {
            // The Java client stops requesting pages when only one entry is missing.
            count += 1;
        }
        first.min(len)..(first + count).min(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(counter: i64) -> DataVersion {
        DataVersion { counter, ..DataVersion::default() }
    }

    #[test]
    fn a_table_is_returned_in_pages() {
        let same = Some(r#"{"counter":7,"stateVersion":0,"timestamp":0}"#);
        let other = Some(r#"{"counter":6,"stateVersion":0,"timestamp":0}"#);
        for (first, max, known, expected) in [
            (None, None, None, 0..10),
            (Some(0), Some(2000), Some(""), 0..10),
            (Some(0), Some(4), Some(""), 0..4),
            (Some(4), Some(4), same, 4..8),
            (Some(8), Some(4), same, 8..10),
            (Some(10), Some(4), same, 10..10),
            // A single remaining entry joins the previous page.
            (Some(5), Some(4), same, 5..10),
            // A changed table restarts at the first page.
            (Some(4), Some(4), other, 0..4),
            (Some(-1), Some(0), same, 0..1),
        ] {
            let page = Page { first, max, version: known.map(str::to_owned) };
            assert_eq!(page.of(10, version(7)), expected, "{page:?}");
        }
    }
}

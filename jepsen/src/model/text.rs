//! Formats values for reports.

/// Formats replica numbers for a report: `n0, n2`.
pub(crate) fn names<'a>(nodes: impl IntoIterator<Item = &'a usize>) -> String {
    nodes.into_iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(", ")
}

/// Formats an optional value for a report.
pub(crate) fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

//! Address patterns in white lists. Source: RocketMQ `RemoteAddressStrategyFactory`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

/// A set of addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Addresses(Vec<RangeInclusive<IpAddr>>);

impl Addresses {
    /// Parses `*`, an address, a list of addresses, `192.0.2.{1,2}`, or an address with `*` or `a-b` in place of a part.
    pub(super) fn parse(pattern: &str) -> Option<Self> {
        let pattern = pattern.trim();
        let single = |text: &str| text.parse().ok().map(|ip: IpAddr| ip.to_canonical()..=ip.to_canonical());
        let ranges = if pattern.is_empty() {
            Vec::new()
        } else if matches!(pattern, "*" | "*.*.*.*" | "*:*:*:*:*:*:*:*") {
            // All IPv4 addresses sort before all IPv6 addresses.
            vec![IpAddr::from(Ipv4Addr::UNSPECIFIED)..=IpAddr::from(Ipv6Addr::from_bits(u128::MAX))]
        } else if let Some((head, list)) = pattern.strip_suffix('}').and_then(|rest| rest.split_once('{')) {
            let head = Some(head).filter(|head| head.ends_with(['.', ':']))?;
            list.split(',').map(|last| single(&format!("{head}{}", last.trim()))).collect::<Option<_>>()?
        } else {
            let items = pattern.split(',').map(str::trim).filter(|item| !item.is_empty());
            items.map(|item| single(item).or_else(|| range(item))).collect::<Option<_>>()?
        };
        Some(Self(ranges))
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(&address))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn extend(&mut self, other: &Self) {
        self.0.extend_from_slice(&other.0);
    }
}

/// Parses an address with a wildcard part. Like Apache RocketMQ, it ignores the parts after the wildcard.
fn range(pattern: &str) -> Option<RangeInclusive<IpAddr>> {
    let (separator, max, full_len) = if pattern.contains(':') { (":", "ffff", 8) } else { (".", "255", 4) };
    let parts: Vec<&str> = pattern.split(separator).collect();
    let at = parts.iter().position(|part| part.contains(['*', '-'])).filter(|at| *at > 0)?;
    let is_part = |part: &&str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_hexdigit() || matches!(c, '*' | '-'))
    };
    if !parts[at..].iter().all(is_part) {
        return None;
    }
    let (low, high) = if parts[at] == "*" { ("0", max) } else { parts[at].split_once('-')? };
    let len = if pattern.contains("::") { parts.len() } else { parts.len().max(full_len) };
    let bound = |value, filler| {
        let mut bound = [&parts[..at], &[value]].concat();
        bound.resize(len, filler);
        bound.join(separator).parse::<IpAddr>().ok()
    };
    Some(bound(low, "0")?..=bound(high, max)?).filter(|range| !range.is_empty())
}

//! Derives the ports of broker ids from group names, so that the routes of clients stay valid when the gateway restarts.
//!
//! A *block* of 8 ports serves four ids of one group: each id has a port and, 2 below it, a VIP port. The first half of the range
//! holds *home* blocks, which serve ids 0 to 3. Names that differ only in a trailing number or in their last letter get consecutive
//! homes. A home that two known groups claim is given to neither, because the winner could differ after a restart, and a client
//! would then reach the wrong group. The second half holds the blocks of such groups and of higher ids.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_base::message::crc32;

pub(super) const BLOCK_PORTS: u16 = 8;
const BLOCK_IDS: i64 = 4;
const VIP_DISTANCE: u16 = 2;

/// Returns which of its group's blocks serves an id. Block 0 serves ids 0 to 3.
pub(super) fn block_of(id: i64) -> i64 {
    id.div_euclid(BLOCK_IDS)
}

/// Returns the port of an id in the block that starts at `first`.
pub(super) fn port_of(first: u16, id: i64) -> u16 {
    first
        + match id.rem_euclid(BLOCK_IDS) {
            0 => 2,
            1 => 3,
            2 => 6,
            _ => 7,
        }
}

/// Returns the ports of a block, each with the id that it serves.
pub(super) fn listeners(first: u16, block: i64) -> impl Iterator<Item = (u16, i64)> {
    let ids = (0..BLOCK_IDS).map(move |at| block * BLOCK_IDS + at);
    ids.flat_map(move |id| [(port_of(first, id), id), (port_of(first, id) - VIP_DISTANCE, id)])
}

#[derive(Debug)]
pub(super) struct Ports {
    first: u16,
    /// The number of blocks in each half.
    half: u16,
    /// The first ports of blocks that the operator chose, by group.
    pinned: BTreeMap<String, u16>,
}

impl Ports {
    pub(super) fn new(range: RangeInclusive<u16>, pinned: BTreeMap<String, u16>) -> Result<Self, String> {
        let (first, last) = range.into_inner();
        let half = last.saturating_sub(first).saturating_add(1) / BLOCK_PORTS / 2;
        if first == 0 || half == 0 {
            return Err(format!(
                "--ports {first}-{last}: expected at least {} ports above 0",
                2 * BLOCK_PORTS
            ));
        }
        for (name, port) in &pinned {
            if *port == 0 || port.checked_add(BLOCK_PORTS - 1).is_none() {
                return Err(format!("--pin {name}={port}: expected the first of {BLOCK_PORTS} ports"));
            }
            if *port <= last && port + (BLOCK_PORTS - 1) >= first {
                return Err(format!("--pin {name}={port}: choose ports outside --ports {first}-{last}"));
            }
        }
        Ok(Self { first, half, pinned })
    }

    /// Returns another of the `known` groups that claims the same home.
    pub(super) fn rival<'a>(&self, name: &str, mut known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        let home = |name: &str| (!self.pinned.contains_key(name)).then(|| self.home(name));
        let own = home(name)?;
        known.find(|other| *other != name && home(other) == Some(own))
    }

    /// Returns the first ports of the blocks to try, in order.
    pub(super) fn candidates(&self, name: &str, block: i64, has_rival: bool) -> Vec<u16> {
        if let Some(pinned) = self.pinned.get(name).filter(|_| block == 0) {
            return vec![*pinned];
        }
        let start = self.reduce(crc32(format!("{block} {name}").as_bytes()).into());
        let overflow = (0..self.half).map(|step| self.half + (start + step) % self.half);
        let home = (block == 0 && !has_rival).then(|| self.home(name));
        let in_range = home.into_iter().chain(overflow).map(|at| self.first + at * BLOCK_PORTS);
        self.after_pin(name, block).into_iter().chain(in_range).collect()
    }

    /// The further blocks of a pinned group follow its first, up to the next pin or the range. A block in the range depends on the
    /// order in which groups appear, so it can differ between gateways behind one load balancer.
    fn after_pin(&self, name: &str, block: i64) -> Option<u16> {
        let pinned = *self.pinned.get(name)?;
        let first = pinned.checked_add(u16::try_from(block).ok()?.checked_mul(BLOCK_PORTS)?)?;
        let last = first.checked_add(BLOCK_PORTS - 1)?;
        let mut others = self.pinned.values().chain([&self.first]);
        others.all(|other| *other <= pinned || *other > last).then_some(first)
    }

    fn home(&self, name: &str) -> u16 {
        let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
        let (stem, number) = match (name[stem.len()..].parse::<u32>(), name.char_indices().last()) {
            (Ok(number), _) => (stem, number),
            (Err(_), Some((at, last))) => (&name[..at], last.into()),
            (Err(_), None) => (name, 0),
        };
        self.reduce(u64::from(crc32(stem.as_bytes())) + u64::from(number))
    }

    fn reduce(&self, hash: u64) -> u16 {
        u16::try_from(hash % u64::from(self.half)).expect("a remainder is less than its divisor")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn ports() -> Ports {
        Ports::new(10_000..=10_511, BTreeMap::new()).unwrap()
    }

    #[test]
    fn a_block_has_distinct_ports_and_vip_ports() {
        let expected = [(102, 4), (100, 4), (103, 5), (101, 5), (106, 6), (104, 6), (107, 7), (105, 7)];
        assert_eq!(listeners(100, block_of(5)).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn further_blocks_follow_a_pin_while_there_is_room() {
        let pins = [("a", 20_000), ("b", 20_016), ("c", 9_992), ("d", 65_528)];
        let ports =
            Ports::new(10_000..=10_511, pins.map(|(name, port)| (name.to_owned(), port)).into()).unwrap();
        assert_eq!(
            [("a", 1), ("b", 1)].map(|(name, block)| ports.candidates(name, block, false)[0]),
            [20_008, 20_024]
        );
        for (name, block) in [("a", 2), ("a", 3), ("c", 1), ("d", 1)] {
            assert!((10_256..10_512).contains(&ports.candidates(name, block, false)[0]), "{name} {block}");
        }
    }

    #[test]
    fn conventional_names_never_collide() {
        let letters: Vec<_> = ('a'..='z').map(|letter| format!("broker-{letter}")).collect();
        let numbers: Vec<_> = (0..32).map(|number| format!("broker-{number}")).collect();
        for names in [letters, numbers] {
            let homes: BTreeSet<_> = names.iter().map(|name| ports().candidates(name, 0, false)[0]).collect();
            assert_eq!(homes.len(), names.len());
        }
    }

    #[test]
    fn a_contested_home_is_given_to_neither_group() {
        let (ports, names) = (ports(), ["broker-1", "broker-33"]);
        assert_eq!(ports.rival(names[0], names.into_iter()), Some(names[1]));
        let home = ports.candidates(names[0], 0, false)[0];
        assert!(names.iter().all(|name| !ports.candidates(name, 0, true).contains(&home)));
        let pinned = Ports::new(10_000..=10_511, [(names[1].to_owned(), 20_000)].into()).unwrap();
        assert_eq!(pinned.rival(names[0], names.into_iter()), None);
        assert_eq!(pinned.candidates(names[1], 0, false), [20_000]);
    }
}

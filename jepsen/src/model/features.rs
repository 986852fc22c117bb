//! The setup of a drawn run, and the pairs of values that it covers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::origin::Source;

/// How the group began, and whether its members changed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum History {
    /// All members start together, and no event of a history follows.
    None,
    /// All members start together, and events follow.
    Changed,
    /// One member starts on an empty store. The others join it, and events follow.
    Grown,
    Converted,
    Restored,
}

impl History {
    const ALL: [Self; 5] = [Self::None, Self::Changed, Self::Grown, Self::Converted, Self::Restored];

    /// Returns the source of the first store, if the group begins with one member.
    pub(crate) fn source(self) -> Option<Source> {
        match self {
            Self::None | Self::Changed => None,
            Self::Grown => Some(Source::Empty),
            Self::Converted => Some(Source::Conversion),
            Self::Restored => Some(Source::Backup),
        }
    }
}

/// How clients reach the replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Access {
    Direct,
    Gateway,
    Floating,
}

impl Access {
    const ALL: [Self; 3] = [Self::Direct, Self::Gateway, Self::Floating];
}

/// One value of each dimension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Features {
    pub(crate) history: History,
    pub(crate) large: bool,
    pub(crate) three_groups: bool,
    pub(crate) secure: bool,
    pub(crate) access: Access,
    pub(crate) archive: bool,
    pub(crate) tier: bool,
    pub(crate) lite: bool,
}

/// Two values of different dimensions, in the order of [`Features::values`].
pub(crate) type Pair = (&'static str, &'static str);

impl Features {
    const SETUPS: usize = (History::ALL.len() * Access::ALL.len()) << 6;

    /// Draws each dimension independently, with the same probability for each of its values.
    pub(crate) fn draw(seed: u64) -> Self {
        // The fault plan uses the seed itself.
        Self::nth(fastrand::Rng::with_seed(seed.rotate_left(16)).usize(..Self::SETUPS))
    }

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..Self::SETUPS).map(Self::nth)
    }

    fn nth(number: usize) -> Self {
        let [large, three_groups, secure, archive, tier, lite] =
            [0, 1, 2, 3, 4, 5].map(|bit| (number >> bit) & 1 == 1);
        let (history, access) = ((number >> 6) / Access::ALL.len(), (number >> 6) % Access::ALL.len());
        let (history, access) = (History::ALL[history], Access::ALL[access]);
        Self { history, large, three_groups, secure, access, archive, tier, lite }
    }

    pub(crate) fn values(self) -> [&'static str; 8] {
        [
            match self.history {
                History::None => "history=none",
                History::Changed => "history=changed",
                History::Grown => "history=grown",
                History::Converted => "history=converted",
                History::Restored => "history=restored",
            },
            if self.large { "state=large" } else { "state=small" },
            if self.three_groups { "groups=3" } else { "groups=1" },
            if self.secure { "security=on" } else { "security=off" },
            match self.access {
                Access::Direct => "access=direct",
                Access::Gateway => "access=gateway",
                Access::Floating => "access=floating",
            },
            if self.archive { "archive=on" } else { "archive=off" },
            if self.tier { "tier=on" } else { "tier=off" },
            if self.lite { "lite=on" } else { "lite=off" },
        ]
    }

    pub(crate) fn pairs(self) -> impl Iterator<Item = Pair> {
        let values = self.values();
        (0..values.len())
            .flat_map(move |second| (0..second).map(move |first| (values[first], values[second])))
    }
}

/// Returns the pairs that none of these setups has.
pub(crate) fn open_pairs(covered: impl IntoIterator<Item = Features>) -> BTreeSet<Pair> {
    let covered: BTreeSet<Pair> = covered.into_iter().flat_map(Features::pairs).collect();
    Features::all().flat_map(Features::pairs).filter(|pair| !covered.contains(pair)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setup_covers_one_pair_of_each_two_dimensions() {
        // 5 x 3 + (5 + 3) x 12 + 15 x 4
        assert_eq!(open_pairs([]).len(), 171);
        assert_eq!(open_pairs([Features::draw(1); 2]).len(), 171 - 28);
    }

    #[test]
    fn consecutive_seeds_draw_every_setup() {
        let drawn: BTreeSet<_> = (0..20_000).map(|seed| Features::draw(seed).values()).collect();
        assert_eq!(drawn.len(), 5 * 3 * 64);
    }
}

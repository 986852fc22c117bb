//! The retention settings, and what they decide for a time and a disk usage.

/// When segments are deleted. Source: RocketMQ `MessageStoreConfig`, `CleanCommitLogService`.
#[derive(Debug, Clone, PartialEq)]
pub struct Retention {
    /// Age from which segments are deleted, in hours (`fileReservedTime`).
    pub reserved_hours: u64,
    /// Hours of the day, in the machine's time zone, at which old segments are deleted (`deleteWhen`).
    pub delete_hours: Vec<u8>,
    /// Used share of the disk from which old segments are deleted at any hour (`diskMaxUsedSpaceRatio`), percent.
    pub used_max_percent: u64,
    /// Used share from which segments are deleted whatever their age (`diskSpaceCleanForciblyRatio`), percent.
    pub forced_percent: u64,
    /// False: segments are never deleted before their time, and a full disk refuses messages (`cleanFileForciblyEnable`).
    pub forced: bool,
    /// Used share from which messages are refused (`diskSpaceWarningLevelRatio`), percent.
    pub warning_percent: u64,
    /// Time between two looks, in milliseconds (`cleanResourceInterval`).
    pub interval_ms: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            reserved_hours: 72,
            delete_hours: vec![4],
            used_max_percent: 75,
            forced_percent: 85,
            forced: true,
            warning_percent: 90,
            interval_ms: 10_000,
        }
    }
}

/// What to do at one look, decided from the numbers alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Keep,
    /// Delete segments that are older than the reserved time.
    Old,
    /// Delete the oldest segments whatever their age.
    Forced,
}

impl Retention {
    pub(crate) fn decide(&self, local_ms: i64, used_ratio: f64) -> Decision {
        let used_percent = used_ratio * 100.0;
        let hour = u8::try_from(local_ms.rem_euclid(86_400_000) / 3_600_000).unwrap_or(0);
        let is_above = |percent| used_percent > percent as f64;
        if is_above(self.forced_percent) && self.forced {
            Decision::Forced
        } else if is_above(self.used_max_percent.min(self.forced_percent))
            || self.delete_hours.contains(&hour)
        {
            Decision::Old
        } else {
            Decision::Keep
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_go_at_their_hour_or_when_the_disk_fills() {
        let retention = Retention::default();
        let (three, four) = (3 * 3_600_000, 4 * 3_600_000);
        for (now, used, decision) in [
            (three, 0.10, Decision::Keep),
            (four, 0.10, Decision::Old),
            (three, 0.76, Decision::Old),
            (three, 0.86, Decision::Forced),
        ] {
            assert_eq!(retention.decide(now, used), decision, "{now} {used}");
        }
        let unforced = Retention { forced: false, ..retention };
        assert_eq!(unforced.decide(three, 0.99), Decision::Old, "nothing goes before its time");
    }
}

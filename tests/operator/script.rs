//! The steps of an operator, and how a seed draws them.

use fastrand::Rng;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct Script {
    pub(super) setup: Setup,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Setup {
    pub(super) start: Start,
    pub(super) archive: bool,
    /// With a tier, a segment leaves the local disks as soon as it is uploaded.
    pub(super) tier: bool,
    pub(super) gateway: bool,
    pub(super) secure: bool,
    /// The first host's process also runs a group with another name.
    pub(super) neighbour: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum Start {
    Master,
    #[default]
    GroupOfOne,
    GroupOfThree,
}

/// A step establishes its own preconditions, such as a backup or a standby, so steps compose in any order. A number selects a host
/// or a history among those that qualify.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Step {
    /// Completes a segment.
    Fill,
    Backup(Source, Slip),
    /// Restores on a spare host with a copy of production's file, and starts that broker.
    Drill {
        restore: Restore,
        short_retention: bool,
    },
    Restore {
        restore: Restore,
        old_site: Fate,
        place: Place,
    },
    /// A planned promotion of the standbys.
    Switch(Slip),
    Force {
        lagging: bool,
        old_site: Fate,
        slip: Slip,
    },
    /// With `master_returns`, the master restarts before the converted group starts, and remains production.
    Convert {
        master_returns: bool,
        slip: Slip,
    },
    /// Starts an empty group with a copy of production's file. Unless it `registers`, it shares only the archive and the tier.
    SecondGroup {
        registers: bool,
        other_cluster: bool,
    },
    /// Adds voters until there are three.
    Grow(Place, Slip),
    ReplaceDisk(u8, Slip),
    /// Restarts a member with a file that differs from the others.
    Misconfigure {
        member: u8,
        mistake: Mistake,
        leads: bool,
    },
    Purge(Time, Slip),
    /// Moves the objects of a tiered segment away, and later back.
    LoseObjects,
    /// Starts or resumes the hosts of a history that is not production.
    BootOld {
        history: u8,
        production_down: bool,
    },
    /// With `slow`, production's hosts stay down for as long as a reboot takes.
    Restart {
        target: Target,
        graceful: bool,
        slow: bool,
    },
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Restore {
    pub(super) source: Source,
    /// Restores the source's first recorded point instead of its newest entry.
    pub(super) until: bool,
    /// Passes `--replace` or `--copy`.
    pub(super) declared: bool,
    pub(super) slip: Slip,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Source {
    Backup,
    Archive,
}

/// Where a restored group starts, or a new member joins.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Place {
    SpareHost,
    /// A host of the replaced group, whose store the operator removes.
    WipedHost,
    /// A host of the replaced group, whose store `restoreGroup` or `joinGroup` sets aside.
    OldStore,
}

/// What goes wrong with a step's command.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Slip {
    None,
    /// It is killed after this many milliseconds, and run again.
    Interrupted(u64),
    Repeated,
}

/// The state of the hosts that are being replaced.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Fate {
    Killed,
    /// Suspended, so that their connections stay open, as those of a lost site do.
    Paused,
    Running,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Mistake {
    ShortRetention,
    ShortTierRetention,
    NoTier,
    OtherTier,
    NoArchive,
    OtherArchive,
}

/// How the operator types a time.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Time {
    Milliseconds,
    Date,
    /// `yyyyMMddHHmmss`.
    Compact,
    Seconds,
    Microseconds,
    WrongYear,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Target {
    NameServer,
    Gateway,
    Leader,
    Host(u8),
    Production,
    Everything,
}

impl Script {
    /// Draws up to `procedures` steps, and the restarts and boots between them.
    pub(super) fn of_seed(seed: u64, procedures: u8) -> Self {
        let mut draw = Draw(Rng::with_seed(seed));
        let setup = Setup {
            start: match draw.0.u8(..5) {
                0 => Start::Master,
                1 => Start::GroupOfThree,
                _ => Start::GroupOfOne,
            },
            archive: draw.percent(70),
            tier: draw.percent(45),
            gateway: draw.percent(30),
            secure: draw.percent(20),
            neighbour: draw.percent(15),
        };
        let (mut steps, mut is_master, mut has_old_hosts) = (Vec::new(), setup.start == Start::Master, false);
        if setup.tier && draw.percent(70) {
            steps.push(Step::Fill);
        }
        for _ in 0..draw.0.u8(procedures.div_ceil(2)..=procedures) {
            let step = if is_master { draw.step_of_master() } else { draw.step_of_group(setup) };
            let converts = matches!(step, Step::Convert { master_returns: false, .. });
            is_master &= !converts;
            has_old_hosts |= converts || matches!(step, Step::Restore { .. } | Step::Force { .. });
            steps.push(step);
            if has_old_hosts && draw.percent(40) {
                steps.push(Step::BootOld { history: draw.0.u8(..6), production_down: draw.percent(40) });
            }
            if has_old_hosts && draw.percent(10) {
                steps.push(draw.grow());
            }
            if draw.percent(45) {
                steps.push(draw.restart(setup));
            }
        }
        Self { setup, steps }
    }
}

struct Draw(Rng);

impl Draw {
    fn percent(&mut self, percent: u8) -> bool {
        self.0.u8(..100) < percent
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.usize(..choices.len())]
    }

    fn step_of_master(&mut self) -> Step {
        match self.0.u8(..6) {
            0 => self.second_group(),
            _ => Step::Convert { master_returns: self.percent(30), slip: self.slip() },
        }
    }

    fn step_of_group(&mut self, setup: Setup) -> Step {
        use Time::*;
        match self.0.u8(..100) {
            0..5 => Step::Fill,
            5..13 => Step::Backup(self.source(setup), self.slip()),
            13..25 => Step::Drill { restore: self.restore(setup), short_retention: self.percent(30) },
            25..43 => Step::Restore {
                restore: self.restore(setup),
                old_site: self.one_of(&[Fate::Killed, Fate::Killed, Fate::Paused, Fate::Running]),
                place: self.one_of(&[Place::SpareHost, Place::SpareHost, Place::WipedHost, Place::OldStore]),
            },
            43..48 => Step::Switch(self.slip()),
            48..61 => Step::Force {
                lagging: self.percent(50),
                old_site: self.one_of(&[Fate::Killed, Fate::Paused]),
                slip: self.slip(),
            },
            61..70 => self.second_group(),
            70..74 if setup.tier => Step::LoseObjects,
            70..74 => self.grow(),
            74..79 => Step::ReplaceDisk(self.0.u8(..6), self.slip()),
            79..91 => Step::Misconfigure {
                member: self.0.u8(..6),
                mistake: self.mistake(setup),
                leads: self.percent(60),
            },
            _ => Step::Purge(
                self.one_of(&[Milliseconds, Date, Compact, Seconds, Microseconds, WrongYear]),
                self.slip(),
            ),
        }
    }

    fn grow(&mut self) -> Step {
        Step::Grow(
            self.one_of(&[Place::SpareHost, Place::WipedHost, Place::OldStore, Place::OldStore]),
            self.slip(),
        )
    }

    fn second_group(&mut self) -> Step {
        Step::SecondGroup { registers: self.percent(65), other_cluster: self.percent(30) }
    }

    fn restart(&mut self, setup: Setup) -> Step {
        use Target::*;
        let mut targets = vec![NameServer, NameServer, Leader, Host(self.0.u8(..12)), Production, Everything];
        targets.extend(setup.gateway.then_some(Gateway));
        Step::Restart { target: self.one_of(&targets), graceful: self.percent(40), slow: self.percent(15) }
    }

    fn restore(&mut self, setup: Setup) -> Restore {
        Restore {
            source: self.source(setup),
            until: self.percent(25),
            declared: self.percent(55),
            slip: self.slip(),
        }
    }

    fn source(&mut self, setup: Setup) -> Source {
        if setup.archive && self.percent(70) { Source::Archive } else { Source::Backup }
    }

    fn mistake(&mut self, setup: Setup) -> Mistake {
        use Mistake::*;
        let mut mistakes = match setup.tier {
            true => vec![ShortTierRetention, ShortTierRetention, NoTier, OtherTier],
            false => vec![ShortRetention],
        };
        if setup.archive {
            mistakes.push(self.one_of(&[NoArchive, OtherArchive]));
        }
        self.one_of(&mistakes)
    }

    fn slip(&mut self) -> Slip {
        match self.0.u8(..5) {
            0 => Slip::Interrupted(self.0.u64(10..250)),
            1 => Slip::Repeated,
            _ => Slip::None,
        }
    }
}

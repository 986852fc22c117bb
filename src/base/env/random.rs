//! Randomness.

use std::sync::Mutex;

use super::lock;

/// A source of random numbers.
#[derive(Debug)]
pub struct Random(Mutex<fastrand::Rng>);

impl Random {
    /// Returns a source seeded from the machine.
    pub fn from_machine() -> Self {
        Self(Mutex::new(fastrand::Rng::new()))
    }

    /// Returns any number of 128 bits.
    pub fn next_u128(&self) -> u128 {
        lock(&self.0).u128(..)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&self, bound: u32) -> u32 {
        if bound == 0 {
            return 0;
        }
        lock(&self.0).u32(0..bound)
    }
}

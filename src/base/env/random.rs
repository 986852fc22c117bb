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

    /// Returns a number that nobody can guess.
    pub fn secret() -> std::io::Result<u128> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(std::io::Error::other)?;
        Ok(u128::from_le_bytes(bytes))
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

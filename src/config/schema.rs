//! What a struct of settings must provide to be loaded.

use std::path::PathBuf;

use quorate_base::fields::{self, Booleans};
use serde::de::{self, DeserializeOwned};
use serde::{Serialize, forward_to_deserialize_any};

use super::{Error, JvmOptions};

pub(super) const ZONE: &str = "rocketmq.zone";

/// The variables that settings depend on.
#[derive(Debug, Clone, Default)]
pub struct Environment {
    /// `NAMESRV_ADDR`.
    pub namesrv_addr: Option<String>,
    /// `ROCKETMQ_HOME`.
    pub rocketmq_home: Option<String>,
    /// `HOME`, where data goes by default.
    pub home: Option<PathBuf>,
    /// `ROCKETMQ_ZONE`, where the broker is.
    pub zone: Option<String>,
    /// `QUORATE_BIND_ADDRESS`, which replaces the default of a broker's `bindAddress`. The container images set it.
    pub bind_address: Option<String>,
    /// The `-D` options in `JAVA_OPT` and `JAVA_OPT_EXT`.
    pub jvm_options: JvmOptions,
}

impl Environment {
    /// Reads the variables of this process. Blank ones count as absent.
    pub fn of_process() -> Self {
        let text = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
        Self {
            namesrv_addr: text("NAMESRV_ADDR"),
            rocketmq_home: text("ROCKETMQ_HOME"),
            home: text("HOME").map(PathBuf::from),
            zone: JvmOptions::of_process().get(ZONE).map(str::to_owned).or(text("ROCKETMQ_ZONE")),
            bind_address: text("QUORATE_BIND_ADDRESS"),
            jvm_options: JvmOptions::of_process(),
        }
    }
}

/// A struct that can be loaded.
pub trait Settings: Default + Clone + PartialEq + Serialize + DeserializeOwned {
    /// The keys that `-m` prints.
    const IMPORTANT: &'static [&'static str];
    /// Keys that are read once: a change at run time goes to the file and waits for the next start.
    const AT_START: &'static [&'static str];
    /// Keys that each replica of a group has for itself, beside those of [`Settings::AT_START`].
    const OF_REPLICA: &'static [&'static str];
    /// Keys that an update may never name, beside those of `configBlackList`.
    const BLACK_LIST: &'static [&'static str];

    /// Parses keys and values. An implementation in this crate spares each caller's crate the compilation of a large parser.
    fn parse(items: &[(&str, &str)]) -> Result<Self, fields::Error> {
        fields::from_fields(items.iter().copied(), Booleans::Strict)
    }

    /// Fills in what depends on the machine and on other keys, clamps what Java clamps. `is_set` tells whether a key
    /// was given a value, so that a default can depend on others.
    fn resolve(&mut self, environment: &Environment, is_set: &dyn Fn(&str) -> bool);

    /// Takes over what [`Settings::resolve`] heard from the machine at the start: by now it may have another name or address.
    fn keep_machine(&mut self, _at_start: &Self) {}

    /// Checks what types cannot say. On a wrong value returns its key and what it should have been.
    fn check(&self) -> Result<(), Refused>;

    /// Returns a key whose value asks for what this version does not have, and the reason. It stops a start and an update.
    fn unsupported(&self) -> Option<(&'static str, &'static str)>;

    /// Returns what an operator should know about resolved settings that are legal, one line each.
    fn risks(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the keys whose resolved values are legal but probably not intended, each with its warning.
    fn mistakes(&self, _is_set: &dyn Fn(&str) -> bool) -> Vec<(&'static str, &'static str)> {
        Vec::new()
    }

    /// Returns the settings to use instead of a key that [`Settings::unsupported`] names.
    fn replacement(&self, _key: &str) -> Option<String> {
        None
    }

    /// Returns the file for run-time updates that the `-c` file cannot keep. It may depend only on the paths of the data.
    fn updates_file(&self) -> Option<PathBuf> {
        None
    }

    /// Returns `configBlackList`.
    fn config_black_list(&self) -> &str;
}

/// Why [`Settings::check`] failed.
#[derive(Debug)]
pub enum Refused {
    /// The value of this key, for this reason.
    Value(&'static str, String),
    /// For a reason that has an error of its own.
    Other(Error),
}

pub(super) fn is_field<T: Settings>(key: &str) -> bool {
    field_names::<T>().contains(&key)
}

/// Returns the keys of a settings struct, as serde names them.
pub(super) fn field_names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &'static [&'static str] = &[];
    // The reader stops with an error once it has been told the names.
    let _ = T::deserialize(NamesReader(&mut names));
    names
}

struct NamesReader<'a>(&'a mut &'static [&'static str]);

impl<'de> de::Deserializer<'de> for NamesReader<'_> {
    type Error = fields::Error;

    fn deserialize_any<V: de::Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("names only"))
    }

    fn deserialize_struct<V: de::Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = names;
        Err(de::Error::custom("names only"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

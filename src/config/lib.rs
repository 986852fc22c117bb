//! Settings of the broker and of the name server: Java's .properties files, keys and defaults.
//!
//! Unlike Java, a wrong value stops the start and a misspelt key is named; config keys that RocketMQ knows
//! and this broker has no use for are accepted.

mod address;
mod apache;
mod broker;
mod broker_rules;
mod error;
mod floating;
mod groups;
mod ignored_groups;
mod jvm_options;
mod known_keys;
mod listeners;
mod load;
mod machine;
mod mistakes;
mod names;
mod namesrv;
pub mod properties;
mod protection;
mod proxy;
mod raft;
mod schema;
mod secrets;
mod security;
pub mod source;
mod spelling;
mod system_properties;
#[cfg(test)]
mod tests;
mod tier;
mod tls;
mod updates;

pub use address::{is_host, is_host_and_port, split_list};
pub use broker::{BrokerConfig, BrokerRole, FlushDiskType, MessageRequestMode, UNLIMITED_CHECKS};
pub use error::{Error, Origin};
pub use groups::group_files;
pub use ignored_groups::ignored_groups;
pub use jvm_options::JvmOptions;
pub use listeners::{conflict, is_any_host};
pub use load::{Changed, Loaded, Sources, TakenOver, is_shared, load, load_with_proxy, update_items};
pub use mistakes::split_arguments;
pub use names::{NameClash, name_clash};
pub use namesrv::NamesrvConfig;
pub use proxy::{PROXY_BOOT_LINE, ProxyConfig, SeparateProxy};
pub use raft::RaftPeer;
pub use schema::{Environment, Settings};
pub use secrets::masked;
pub use security::{Networks, is_security_key, list_items, parse_network};
pub use system_properties::{ACL_FILE, PROXY_FILE};
pub use tier::{PLUG_IN_KEY, plug_in_problem};
pub use tls::{ClientAuth, KeyFiles, TlsConfig, TlsMode};

/// Declares a settings struct whose fields carry their defaults, so that key, meaning, unit and default
/// stand in one place.
macro_rules! settings {
    (
        $(#[$of_struct:meta])* pub struct $name:ident {
            $($(#[$of_field:meta])* $field:ident: $kind:ty = $default:expr,)*
        }
    ) => {
        $(#[$of_struct])*
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        pub struct $name { $($(#[$of_field])* pub $field: $kind,)* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)* }
            }
        }
    };
}
pub use machine::{is_local_address, is_own_address, local_address};
use settings;

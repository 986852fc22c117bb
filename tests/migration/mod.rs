//! Online migration, with Quorate's classic modes as the source. The script `run` migrates Apache RocketMQ.

mod clients;
mod copied_state;
mod failures;
mod name_servers;
mod security;
mod site;

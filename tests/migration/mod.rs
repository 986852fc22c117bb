//! Online migration, with Quorate's classic modes as the source. The script `run` migrates Apache RocketMQ.

mod clients;
mod cluster;
mod copied_state;
mod damage;
mod failures;
mod lite;
mod name_servers;
mod security;
mod settings;
mod site;
mod way_back;

//! `--enable-proxy` and the options that Apache RocketMQ's `mqbroker` script passes to its proxy.

use std::ffi::OsString;
use std::path::PathBuf;

use quorate_base::env::Disk;
use quorate_config::{self as config, BrokerConfig, Loaded, ProxyConfig};

/// The image with Apache RocketMQ's layout sets it, because `mqproxy` relays to the brokers' gRPC ports.
const FOR_PROXY_VARIABLE: &str = "QUORATE_GRPC_FOR_PROXY";

#[derive(Debug, clap::Args)]
pub(super) struct ProxyOptions {
    /// Open the ports of Apache RocketMQ's proxy: 8081 for gRPC clients, and 8080 for remoting clients
    #[arg(long)]
    pub(super) enable_proxy: bool,
    /// Settings of Apache RocketMQ's proxy; also -pc [default: $ROCKETMQ_HOME/conf/rmq-proxy.json]
    #[arg(long = "proxyConfigPath", value_name = "FILE", requires = "enable_proxy")]
    proxy_config_path: Option<PathBuf>,
    #[arg(long = "proxyMode", requires = "enable_proxy", hide = true, value_parser = local_mode)]
    _proxy_mode: Option<String>,
}

impl ProxyOptions {
    /// Returns no settings without `--enable-proxy`.
    pub(super) fn load(&self) -> Result<ProxyConfig, config::Error> {
        if !self.enable_proxy {
            return Ok(ProxyConfig::default());
        }
        let (file, home) = ProxyConfig::locate(self.proxy_config_path.as_deref());
        ProxyConfig::load(file.as_deref(), home.as_deref(), &Disk::real())
    }
}

/// Returns the gRPC port to open for a separate `mqproxy`. It is not 8081, which that proxy may need on the same host.
pub(super) fn port_for_proxy(config: &Loaded<BrokerConfig>) -> Option<u16> {
    let is_wanted = std::env::var(FOR_PROXY_VARIABLE).is_ok_and(|value| value == "true");
    config.listen_port.checked_sub(1).filter(|_| is_wanted && config.set_value("grpcServerPort").is_none())
}

fn local_mode(mode: &str) -> Result<String, &'static str> {
    if mode.eq_ignore_ascii_case("local") {
        return Ok(mode.to_owned());
    }
    Err(
        "there is no separate proxy, because every broker serves gRPC for the whole cluster; remove the option",
    )
}

/// Replaces the proxy's two-letter options by long ones. Without `--enable-proxy`, `-pc FILE` means `-p -c FILE`.
pub(super) fn with_long_options(mut args: Vec<OsString>) -> Vec<OsString> {
    let is_enabled = args.iter().any(|arg| arg == "--enable-proxy");
    for at in 0..args.len() {
        let names_json = args.get(at + 1).is_some_and(|next| next.as_encoded_bytes().ends_with(b".json"));
        let long = match args[at].to_str() {
            Some("-pc") if is_enabled || names_json => "--proxyConfigPath",
            Some("-pm") if is_enabled => "--proxyMode",
            Some("-bc" | "--brokerConfigPath") if is_enabled => "--configFile",
            _ => continue,
        };
        args[at] = long.into();
    }
    args
}

//! `quorate proxy`: translates the command line of Apache RocketMQ's `mqproxy` into that of a gateway or a broker.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use quorate_base::env::{Disk, parse_options, report_error};
use quorate_config::{Environment, ProxyConfig, SeparateProxy};

/// The gateway's ports for remoting connections to brokers, which follow the proxy's two ports.
const BROKER_PORTS: u16 = 512;

/// Run a gateway with the options and ports of Apache RocketMQ's mqproxy
///
/// It serves gRPC clients on port 8081, and is the name server of remoting clients on port 8080. The brokers
/// need a gRPC port. In local mode, it runs a broker with --enable-proxy instead.
#[derive(Debug, Parser)]
#[command(name = "quorate proxy", bin_name = "quorate proxy")]
pub(crate) struct Options {
    /// Name servers, separated by semicolons [default: namesrvAddr in the file, or $NAMESRV_ADDR]
    #[arg(short = 'n', long = "namesrvAddr", value_name = "ADDRS")]
    name_servers: Option<String>,
    /// Settings of the proxy; also -pc [default: $ROCKETMQ_HOME/conf/rmq-proxy.json]
    #[arg(long = "proxyConfigPath", value_name = "FILE")]
    file: Option<PathBuf>,
    /// cluster or local; also -pm [default: proxyMode in the file, or cluster]
    #[arg(long = "proxyMode", value_name = "MODE")]
    mode: Option<String>,
    /// Broker config file for local mode; also -bc
    #[arg(long = "brokerConfigPath", value_name = "FILE")]
    broker_file: Option<PathBuf>,
}

pub(crate) fn main(args: Vec<OsString>) -> ExitCode {
    let long = |arg: OsString| match arg.to_str() {
        Some("-pc") => OsString::from("--proxyConfigPath"),
        Some("-pm") => OsString::from("--proxyMode"),
        Some("-bc") => OsString::from("--brokerConfigPath"),
        _ => arg,
    };
    match parse_options(args.into_iter().map(long)) {
        Ok(options) => run(options).unwrap_or_else(|error| {
            report_error(format_args!("mqproxy: {error}"));
            ExitCode::FAILURE
        }),
        Err(code) => code,
    }
}

fn run(options: Options) -> Result<ExitCode, String> {
    let (file, home) = ProxyConfig::locate(options.file.as_deref());
    let proxy = SeparateProxy::load(file.as_deref(), home.as_deref(), &Disk::real());
    let proxy = proxy.map_err(|error| error.to_string())?;
    let mode = options.mode.as_deref().or(proxy.mode.as_deref()).unwrap_or("cluster").to_ascii_lowercase();
    match mode.as_str() {
        "local" => Ok(quorate_broker::run_main(broker_arguments(options))),
        "cluster" => Ok(quorate_gateway::run_main(gateway_arguments(options, proxy)?)),
        _ => Err(format!("proxyMode={mode}: expected cluster or local")),
    }
}

fn broker_arguments(options: Options) -> Vec<OsString> {
    let mut args: Vec<OsString> = vec!["mqbroker".into(), "--enable-proxy".into()];
    for (option, value) in [
        ("-n", options.name_servers.map(OsString::from)),
        ("-pc", options.file.map(OsString::from)),
        ("-c", options.broker_file.map(OsString::from)),
    ] {
        args.extend(value.into_iter().flat_map(|value| [OsString::from(option), value]));
    }
    args
}

fn gateway_arguments(options: Options, proxy: SeparateProxy) -> Result<Vec<OsString>, String> {
    if let Some(switch) = proxy.access_switch {
        return Err(format!(
            "{switch} enables access control, which only brokers enforce; enable it on the brokers, remove it from this \
             file, and give the proxy ROCKETMQ_ACCESS_KEY and ROCKETMQ_SECRET_KEY"
        ));
    }
    let environment = Environment::of_process();
    let of_jvm = environment.jvm_options.get("rocketmq.namesrv.addr").map(str::to_owned);
    let name_servers = options.name_servers.or(proxy.name_servers).or(of_jvm).or(environment.namesrv_addr);
    let name_servers = name_servers.ok_or("no name server is set; pass -n HOST:PORT, or set NAMESRV_ADDR")?;
    proxy.warnings.iter().for_each(report_error);
    let last_own = proxy.remoting_port.max(proxy.grpc_port);
    let mut args = vec![
        "quorate gateway".to_owned(),
        "--as-proxy".to_owned(),
        format!("--namesrvAddr={name_servers}"),
        format!("--listen=0.0.0.0:{}", proxy.remoting_port),
        format!("--grpc-port={}", proxy.grpc_port),
        format!("--ports={}-{}", last_own.saturating_add(1), last_own.saturating_add(BROKER_PORTS)),
    ];
    args.extend(proxy.advertised_host.map(|host| format!("--advertise={host}")));
    if let Some(files) = proxy.identity {
        args.push(format!("tls.server.certPath={}", files.certificate.display()));
        args.push(format!("tls.server.keyPath={}", files.key.display()));
        args.extend(files.password.map(|password| format!("tls.server.keyPassword={password}")));
    }
    Ok(args.into_iter().map(OsString::from).collect())
}

//! `mqbroker`: options, start lines, signals. Source of options and texts: RocketMQ `BrokerStartup`.

use std::ffi::OsString;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use futures_util::future::select_all;
use quorate_base::env::{
    Disk, LogOptions, OwnedRuntime, ServerSignals, Stop, announce_proxy_boot, notify_ready, print_lines,
    raise_file_limit, report_error, report_warnings, spawn, without_start_timeout,
};
use quorate_base::model::memory;
use quorate_config::{self as config, BrokerConfig, Environment, Loaded, NameClash, ProxyConfig, Sources};
use quorate_protocol::net::descriptors::warn_of_low_limit;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tracing::{error, warn};

use super::endpoints::Endpoints;
use super::error::StartError;
use super::prepare;
use super::proxy_options::{self, ProxyOptions};
use super::supervisor::{Load, Supervisor};
use crate::floating::child::{self, Child};

/// Runs one or several brokers in this process.
#[derive(Debug, Parser)]
#[command(name = "mqbroker", version, about = "Run RocketMQ-compatible brokers, one for each -c FILE")]
struct Options {
    /// Name server addresses, separated by `;`
    #[arg(short = 'n', long = "namesrvAddr", value_name = "ADDRS")]
    namesrv_addr: Option<String>,
    /// Broker config file (.properties); repeat the option to run several brokers. If FILE.groups/ has
    /// .conf files, each of them is a broker, and FILE has their shared settings
    #[arg(short = 'c', long = "configFile", value_name = "FILE")]
    config_files: Vec<PathBuf>,
    /// Load the files that a start loads, print all settings, and exit
    #[arg(short = 'p', long = "printConfigItem")]
    print: bool,
    /// Print the important settings and exit
    #[arg(short = 'm', long = "printImportantConfig")]
    print_important: bool,
    #[command(flatten)]
    proxy: ProxyOptions,
    #[command(flatten)]
    log: LogOptions,
    /// Settings that override the config files
    #[arg(value_name = "KEY=VALUE")]
    overrides: Vec<String>,
}

/// Returns the parser, for completions and manual pages.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs the program with its arguments, the first of which is its name, until SIGTERM, which is patient with clients, or
/// SIGINT, which is not; neither is a second signal.
pub fn run_main(args: Vec<OsString>) -> ExitCode {
    if let Some(code) = quorate_floating::run_if_child(&args) {
        return code;
    }
    raise_file_limit();
    let mut options: Options = match quorate_base::env::parse_options(proxy_options::with_long_options(args))
    {
        Ok(options) => options,
        Err(code) => return code,
    };
    let is_check = options.print || options.print_important;
    if is_check {
        report_warnings();
    } else {
        options.log.start();
    }
    let warn = |warning: &String| if is_check { report_error(warning) } else { warn!("{warning}") };
    let (overrides, mut warnings) = config::split_arguments(&options.overrides);
    options.overrides = overrides;
    let loaded = options.proxy.load().and_then(|proxy| {
        warnings.extend(proxy.warnings.iter().cloned());
        options.config_files = broker_files(&options, &proxy, &mut warnings)?;
        // The default limits depend on it.
        memory::expect_brokers(options.config_files.len().max(1));
        let configs = (0..options.config_files.len().max(1)).map(|index| load(&options, &proxy, index));
        Ok((configs.collect::<Result<Vec<_>, _>>()?, proxy))
    });
    // This can execute the program again, which would repeat any earlier warning.
    let launched = match &loaded {
        Ok((configs, _)) if !is_check => child::launch(configs),
        _ => Ok(None),
    };
    warnings.iter().for_each(warn);
    let (configs, proxy) = match loaded {
        Ok(loaded) => loaded,
        Err(error) => {
            report_error(&error);
            return ExitCode::from(error.exit_code());
        }
    };
    for file in options
        .config_files
        .iter()
        .filter(|file| file.metadata().is_ok_and(|it| it.is_file() && it.len() == 0))
    {
        warn(&format!(
            "{}: the file is empty, so the defaults apply; check how it was generated",
            file.display()
        ));
    }
    configs.iter().flat_map(Loaded::warnings).for_each(warn);
    let mut errors = obstacles(&configs, warn);
    let child = launched.map_err(|error| errors.push(error)).unwrap_or_default();
    if is_check {
        if errors.is_empty() {
            errors = check_files(&configs);
        }
        let text = |config: &Loaded<BrokerConfig>| {
            if options.print { config.to_properties() } else { config.important() }
        };
        let printed = print_lines(&configs.iter().map(text).collect::<String>());
        errors.extend(printed.err().map(|error| format!("cannot write the settings: {error}")));
    }
    errors.iter().for_each(|error| report_error(format_args!("mqbroker: {error}")));
    if is_check || !errors.is_empty() {
        return if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    for config in configs.iter().filter(|config| config.namesrv_addr.is_none()) {
        let broker_name = &config.broker_name;
        warn!(
            broker_name,
            "namesrvAddr is not set, so clients cannot discover this broker; pass -n HOST:9876"
        );
    }
    warn_of_low_limit(
        configs.iter().map(|config| config.connections_max).max().unwrap_or(0),
        "connectionsMax",
    );
    let runtime = match runtime(configs.len()) {
        Ok(runtime) => runtime,
        Err(error) => {
            report_error(format_args!("cannot start the async runtime: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let served = runtime.get().block_on(serve(
        configs,
        child,
        &|index| load(&options, &proxy, index),
        options.proxy.enable_proxy,
    ));
    // This does not wait for the thread of a recovery that was given up; the next start recovers again.
    drop(runtime);
    match served {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            report_error(format_args!("mqbroker: {reason}"));
            ExitCode::FAILURE
        }
    }
}

/// Returns the runtime for requests. Raft has threads of its own.
fn runtime(brokers: usize) -> std::io::Result<OwnedRuntime> {
    // Each broker may have one wait for its disk.
    let workers = std::thread::available_parallelism().map_or(1, usize::from).max(brokers + 1);
    OwnedRuntime::new(Builder::new_multi_thread().worker_threads(workers))
}

/// Returns one file for each broker of this process, and warns of those that it omits.
fn broker_files(
    options: &Options,
    proxy: &ProxyConfig,
    warnings: &mut Vec<String>,
) -> Result<Vec<PathBuf>, config::Error> {
    let named =
        if options.config_files.is_empty() { proxy.broker_file.as_slice() } else { &options.config_files };
    let mut files = Vec::new();
    for file in named {
        let groups = config::group_files(file, &Disk::real())?;
        warnings.extend(config::ignored_groups(file, &Disk::real()));
        files.extend(if groups.is_empty() { vec![file.clone()] } else { groups });
    }
    Ok(files)
}

/// Loads the configuration of one file, or the defaults.
fn load(options: &Options, proxy: &ProxyConfig, index: usize) -> Result<Loaded<BrokerConfig>, config::Error> {
    let mut sources = Sources {
        file: options.config_files.get(index).cloned(),
        namesrv_addr: options.namesrv_addr.clone(),
        overrides: options.overrides.clone(),
        environment: Environment::of_process(),
    };
    let (proxy, disk) = (proxy.for_broker(index), Disk::real());
    let loaded = config::load_with_proxy(&sources, &proxy, &disk)?;
    let Some(port) = proxy_options::port_for_proxy(&loaded) else { return Ok(loaded) };
    sources.overrides.push(format!("grpcServerPort={port}"));
    config::load_with_proxy(&sources, &proxy, &disk)
}

/// Returns the errors that prevent a start although each value is valid.
fn obstacles(configs: &[Loaded<BrokerConfig>], warn: impl Fn(&String)) -> Vec<String> {
    let mut errors: Vec<_> = configs.iter().filter_map(Loaded::unsupported).collect();
    let file = |config: &Loaded<BrokerConfig>| {
        config.file().map(|file| file.display().to_string()).unwrap_or_default()
    };
    for (at, second) in configs.iter().enumerate() {
        errors.extend(configs[..at].iter().find_map(|first| {
            let of_both = |text: String| format!("{} and {} {text}", file(first), file(second));
            let conflict =
                config::conflict(first, second).or_else(|| match config::name_clash(first, second)? {
                    NameClash::Error(text) => Some(text),
                    NameClash::Warning(text) => {
                        warn(&of_both(text));
                        None
                    }
                });
            conflict.map(of_both)
        }));
    }
    errors
}

/// Returns the errors with which a start would fail on the files that the settings name.
fn check_files(configs: &[Loaded<BrokerConfig>]) -> Vec<String> {
    let failure = |config: &Loaded<BrokerConfig>| {
        prepare::check(config).err().map(|error| format!("broker {}: {error}", config.broker_name))
    };
    let errors: Vec<_> = configs.iter().filter_map(failure).collect();
    if !errors.is_empty() {
        return errors;
    }
    let settings: Vec<_> = configs.iter().map(|config| &**config).collect();
    let tls: Vec<_> = configs.iter().map(Loaded::tls).collect();
    Endpoints::check(&settings, &tls).err().iter().map(StartError::to_string).collect()
}

async fn serve(
    configs: Vec<Loaded<BrokerConfig>>,
    child: Option<UnixStream>,
    load: Load<'_>,
    is_proxy: bool,
) -> Result<(), String> {
    let mut signals = ServerSignals::install()?;
    let settings: Vec<_> = configs.iter().map(|config| &**config).collect();
    let tls: Vec<_> = configs.iter().map(Loaded::tls).collect();
    let endpoints = Endpoints::open_with_tls(&settings, &tls).await.map_err(|error| error.to_string())?;
    let child = child.map(|socket| Child::connect(socket, &settings)).transpose();
    let child = child.map_err(|error| format!("cannot reach the process for floating addresses: {error}"))?;
    let child_exited = async {
        child.as_ref()?.exited().await;
        Some("the process for floating addresses has exited; restart the broker".to_owned())
    };
    let mut result = Ok(());
    let mut running = Vec::new();
    let serving = async {
        without_start_timeout(start_all(configs, &endpoints, child.as_ref(), &mut running)).await?;
        if is_proxy && running.iter().any(|broker| broker.config.grpc_port().is_some()) {
            announce_proxy_boot(config::PROXY_BOOT_LINE);
        }
        notify_ready();
        Ok::<_, String>(select_all(running.iter_mut().map(|broker| Box::pin(broker.run(load)))).await.0)
    };
    let (hurry, hurried) = watch::channel(false);
    // A signal may also come while a store recovers: that broker is given up, and those that run are stopped.
    tokio::select! {
        stop = signals.stop() => {
            hurry.send_replace(stop == Stop::Fast);
        }
        // This process lacks the capabilities to start another.
        Some(reason) = child_exited => {
            hurry.send_replace(true);
            result = Err(reason);
        }
        ended = serving => match ended {
            Ok(reason) => {
                // Nothing may be written any more, so there is nothing to close: the next start recovers. Waiting for
                // threads would wait for the disk that failed.
                report_error(format_args!("mqbroker: {reason}"));
                std::process::exit(1);
            }
            Err(reason) => {
                stop(running, watch::channel(true).1).await?;
                return Err(reason);
            }
        }
    }
    endpoints.stopping();
    let mut stopping = Box::pin(stop(running, hurried));
    let stopped = tokio::select! {
        stopped = &mut stopping => stopped,
        _ = signals.stop() => {
            hurry.send_replace(true);
            (&mut stopping).await
        }
    };
    drop(stopping);
    endpoints.close().await;
    result.and(stopped)
}

/// Starts one after the other; those that run are in `running`, also if this is dropped or fails. One whose name has another master by now does
/// not keep the others from it.
async fn start_all<'a>(
    configs: Vec<Loaded<BrokerConfig>>,
    endpoints: &'a Endpoints,
    child: Option<&'a Child>,
    running: &mut Vec<Supervisor<'a>>,
) -> Result<(), String> {
    let count = configs.len();
    for (index, config) in configs.into_iter().enumerate() {
        let name = config.broker_name.clone();
        let mut broker = Supervisor {
            index,
            config,
            endpoints,
            child,
            is_alone: count == 1,
            running: None,
            dormant: None,
            is_removed: false,
            rebuilt_at: None,
        };
        match broker.start().await {
            Ok(()) => running.push(broker),
            Err(error) if error.is_replaced() && (index + 1 < count || !running.is_empty()) => {
                error!(broker_name = name, %error, "cannot start the broker");
                endpoints.refused(index, error.to_string());
            }
            Err(error) => return Err(format!("broker {name}: {error}")),
        }
    }
    Ok(())
}

/// Stops all at the same time: each may wait for another replica to take over what it leads.
async fn stop(brokers: Vec<Supervisor<'_>>, hurry: watch::Receiver<bool>) -> Result<(), String> {
    let close =
        |mut broker: Supervisor<'_>| (broker.config.broker_name.clone(), spawn(broker.close(hurry.clone())));
    let stopping: Vec<_> = brokers.into_iter().map(close).collect();
    let mut result = Ok(());
    for (name, stopped) in stopping {
        let stopped = match stopped.await {
            Ok(stopped) => stopped.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        result = result.and(stopped.map_err(|error| format!("cannot shut down broker {name}: {error}")));
    }
    result
}

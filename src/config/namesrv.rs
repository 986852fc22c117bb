//! The name server's settings: `NamesrvConfig` and the part of `NettyServerConfig` that has a meaning here.

use std::path::PathBuf;

use super::schema::{Environment, Refused, Settings};
use super::{listeners, settings};

settings! {
    /// Settings of a name server.
    pub struct NamesrvConfig {
        /// TCP port for clients and brokers.
        listen_port: u16 = 9876,
        /// Local address that the name server listens on. `0.0.0.0` and `::` accept both IPv4 and IPv6.
        bind_address: String = "0.0.0.0".into(),
        /// Idle time after which a connection is closed, in seconds. 0 means never.
        server_channel_max_idle_time_seconds: u64 = 120,
        /// File that stores the KV config. If empty: `$HOME/namesrv/kvConfig.json`.
        kv_config_path: PathBuf = PathBuf::new(),
        /// File that run-time updates are copied to if there is no `-c` file. It is never read. If empty:
        /// `$HOME/namesrv/namesrv.properties`.
        config_store_path: PathBuf = PathBuf::new(),
        /// No effect. Apache RocketMQ uses it with `clusterTest`.
        product_env_name: String = "center".into(),
        /// Not supported: `true` prevents startup.
        cluster_test: bool = false,
        /// Include a topic's order configuration (KV namespace `ORDER_TOPIC_CONFIG`) in its route.
        order_message_enable: bool = false,
        /// Include the order configuration in responses to broker registrations.
        return_order_topic_config_to_broker: bool = true,
        /// Interval between scans for brokers whose registration has expired, in milliseconds.
        scan_not_active_broker_interval: u64 = 5_000,
        /// In the route of a group without a master, present the slave with the lowest ID as the master.
        /// Applies only to Apache RocketMQ brokers with `enableSlaveActingMaster=true`.
        support_acting_master: bool = false,
        /// Serve the list of all topics (`GET_ALL_TOPIC_LIST_FROM_NAMESERVER`).
        enable_all_topic_list: bool = true,
        /// Serve the topic lists by cluster and by unit.
        enable_topic_list: bool = true,
        /// Notify the brokers of a group when its lowest broker ID changes.
        notify_min_broker_id_changed: bool = false,
        /// Not supported: `true` prevents startup. Use a Raft group for automatic failover.
        enable_controller_in_namesrv: bool = false,
        /// Reject route requests for `waitSecondsForService` after startup, so that brokers can register
        /// first.
        need_wait_for_service: bool = false,
        /// Startup delay of `needWaitForService`, in seconds.
        wait_seconds_for_service: u64 = 45,
        /// When a broker registers, remove its routes for topics that the registration does not list.
        delete_topic_with_broker_registration: bool = false,
        /// Keys that cannot be updated at run time, separated by `;`. `configBlackList`, `configStorePath`,
        /// `kvConfigPath` and `rocketmqHome` are always protected.
        config_black_list: String = "configBlackList;configStorePath;kvConfigPath".into(),
        /// Maximum number of connections. Apache RocketMQ does not have this key.
        connections_max: usize = 20_000,
        /// Maximum number of requests processed concurrently. Further requests wait. Apache RocketMQ does not
        /// have this key.
        requests_in_flight_max: usize = 10_000,
        /// Memory that requests above 16 KiB and decoded broker registrations may take in the whole process,
        /// in bytes. Further ones are rejected with `SYSTEM_BUSY`. Apache RocketMQ does not have this key.
        input_bytes_max: usize = 256 * 1024 * 1024,
        /// Maximum number of routes, counting each topic once per broker group. Further routes are rejected.
        /// Apache RocketMQ does not have this key.
        routes_max: usize = 2_000_000,
        /// Require a signature on registrations and other changes. Route lookups and other reads stay open. Apache
        /// RocketMQ's name server has neither this key nor the next six.
        authentication_enabled: bool = false,
        /// Credentials that brokers sign their registrations with, as `{"accessKey":"NAME","secretKey":"PASSWORD"}`.
        /// During a rotation, the field `alternateSecretKey` holds a second password that is accepted too.
        inner_client_authentication_credentials: String = String::new(),
        /// A second user that may make changes, as `{"username":"NAME","password":"PASSWORD"}`. It is read at every
        /// start; the users of the brokers do not apply here.
        init_authentication_user: String = String::new(),
        /// Log changes that fail authentication, but make them.
        auth_audit_only: bool = false,
        /// File that denied requests and administrative changes are appended to. If empty: the name server's log.
        audit_log_path: PathBuf = PathBuf::new(),
        /// Addresses that may register brokers and make changes without credentials, besides this host and the known
        /// brokers: IP addresses, CIDR blocks and host names, separated by commas.
        trusted_addresses: String = String::new(),
        /// For how long after its first broker a name server without authentication admits brokers from any address,
        /// in seconds. 0 means never. Apache RocketMQ does not have this key.
        broker_enrollment_seconds: u32 = 600,
        /// Addresses whose PROXY protocol headers decide protected mode and the audit log, as IP addresses and
        /// CIDR blocks separated by commas.
        trusted_proxies: String = String::new(),
        /// HTTP port for `/metrics`, `/livez` and `/readyz`, on `bindAddress`. 0 disables it. Apache RocketMQ
        /// does not have this key.
        http_port: u16 = 0,
    }
}

impl Settings for NamesrvConfig {
    const IMPORTANT: &'static [&'static str] = &["listenPort", "kvConfigPath", "configStorePath"];
    const AT_START: &'static [&'static str] = &[
        "listenPort",
        "bindAddress",
        "kvConfigPath",
        "configStorePath",
        "serverChannelMaxIdleTimeSeconds",
        "enableControllerInNamesrv",
        "clusterTest",
        "connectionsMax",
        "requestsInFlightMax",
        "inputBytesMax",
        "httpPort",
    ];
    const OF_REPLICA: &'static [&'static str] = &[];
    const BLACK_LIST: &'static [&'static str] =
        &["configBlackList", "configStorePath", "kvConfigPath", "rocketmqHome"];

    fn resolve(&mut self, environment: &Environment, _: &dyn Fn(&str) -> bool) {
        let home = environment.home.clone().unwrap_or_else(|| PathBuf::from("."));
        if self.kv_config_path.as_os_str().is_empty() {
            self.kv_config_path = home.join("namesrv/kvConfig.json");
        }
        if self.config_store_path.as_os_str().is_empty() {
            self.config_store_path = home.join("namesrv/namesrv.properties");
        }
    }

    fn check(&self) -> Result<(), Refused> {
        listeners::check_bind_address(&self.bind_address)?;
        if self.http_port != 0 && self.http_port == self.listen_port {
            return Err(Refused::Value(
                "httpPort",
                "the port is also used for listenPort; choose another".into(),
            ));
        }
        super::security::check_trusted_addresses(&self.trusted_addresses)?;
        super::Networks::parse(&self.trusted_proxies)
            .map_err(|reason| Refused::Value("trustedProxies", reason))?;
        let positive = [
            ("scanNotActiveBrokerInterval", self.scan_not_active_broker_interval),
            ("connectionsMax", self.connections_max as u64),
            ("requestsInFlightMax", self.requests_in_flight_max as u64),
            ("inputBytesMax", self.input_bytes_max as u64),
            ("routesMax", self.routes_max as u64),
        ];
        match positive.into_iter().find(|(_, value)| *value == 0) {
            Some((key, _)) => Err(Refused::Value(key, "expected 1 or more".into())),
            None => Ok(()),
        }
    }

    fn unsupported(&self) -> Option<(&'static str, &'static str)> {
        if self.enable_controller_in_namesrv {
            return Some((
                "enableControllerInNamesrv",
                "not supported; use a Raft group for automatic failover",
            ));
        }
        self.cluster_test.then_some(("clusterTest", "not supported"))
    }

    fn replacement(&self, key: &str) -> Option<String> {
        let settings = "Remove this key and the controller keys. On each broker, set enableDLegerCommitLog=true, \
                        dLegerGroup, dLegerPeers and dLegerSelfId; mqbroker -c FILE -p suggests their values";
        (key == "enableControllerInNamesrv").then(|| settings.to_owned())
    }

    /// Not `configStorePath`: no release has read it at startup, so it may hold settings that were abandoned long ago.
    fn updates_file(&self) -> Option<PathBuf> {
        Some(self.kv_config_path.with_extension("updates.properties"))
    }

    fn config_black_list(&self) -> &str {
        &self.config_black_list
    }
}

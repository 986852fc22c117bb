//! Validation of the authentication and authorization keys.

use std::net::IpAddr;

use ipnet::IpNet;

use super::BrokerConfig;
use super::address::{is_host, split_list};
use super::schema::Refused;

/// Keys that are read at startup and cannot be updated at run time.
#[rustfmt::skip]
const SECURITY_KEYS: [&str; 33] = [
    "aclEnable", "archiveReservedTime", "archiveUrl", "auditLogPath", "authAuditOnly", "authConfigPath", "authenticationEnabled", "authenticationMetadataProvider",
    "authenticationProvider", "authenticationStrategy", "authenticationWhitelist", "authorizationEnabled",
    "authorizationMetadataProvider", "authorizationProvider", "authorizationStrategy", "authorizationWhitelist", "clusterSecret",
    "haAllowedSlaves", "initAuthenticationUser", "innerClientAuthenticationCredentials", "migrateAuthFromV1Enabled",
    "objectStoreAccessKey", "objectStoreBucket", "objectStoreEndpoint", "objectStoreRegion", "objectStoreUseInstanceRole", "trustedProxies",
    "objectStoreAddressingStyle", "objectStoreCaFile", "objectStoreEncryption", "objectStoreKeyFile", "objectStoreKmsKeyId",
    "grpcSignatureMaxAgeMs",
];

/// Returns whether a key is a security setting, a secret or a path, which only the config file and the command line can set.
pub fn is_security_key(key: &str) -> bool {
    SECURITY_KEYS.contains(&key) || super::secrets::is_secret(key) || key.contains("Path")
}

/// Splits a list that is separated by commas, semicolons or white space.
pub fn list_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c == ';' || c.is_whitespace()).filter(|item| !item.is_empty())
}

/// Parses an IP address or a CIDR block.
pub fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse().ok().map(|address: IpAddr| address.to_canonical().into()))
}

/// A list of IP addresses and CIDR blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Networks(pub Vec<IpNet>);

impl Networks {
    pub fn parse(text: &str) -> Result<Self, String> {
        let parse = |item| {
            parse_network(item).ok_or_else(|| {
                format!("{item:?} is not an IP address or a CIDR block; expected a list such as 192.0.2.7,10.1.0.0/16")
            })
        };
        list_items(text).map(parse).collect::<Result<_, _>>().map(Self)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address.to_canonical()))
    }
}

impl BrokerConfig {
    /// Returns whether requests need credentials, under ACL 2.0 or ACL 1.0.
    pub fn authenticates(&self) -> bool {
        self.authentication_enabled || self.acl_enable
    }

    /// Returns `trustedProxies`.
    pub fn trusted_proxy_networks(&self) -> Networks {
        Networks::parse(&self.trusted_proxies).unwrap_or_default()
    }

    /// Returns `haAllowedSlaves`.
    pub fn allowed_slave_networks(&self) -> Networks {
        Networks::parse(&self.ha_allowed_slaves).unwrap_or_default()
    }
}

pub(super) fn check(config: &BrokerConfig) -> Result<(), Refused> {
    check_classes(config)?;
    check_trusted_addresses(&config.trusted_addresses)?;
    for (key, list) in
        [("trustedProxies", &config.trusted_proxies), ("haAllowedSlaves", &config.ha_allowed_slaves)]
    {
        Networks::parse(list).map_err(|reason| Refused::Value(key, reason))?;
    }
    for (key, list) in [
        ("authenticationWhitelist", &config.authentication_whitelist),
        ("authorizationWhitelist", &config.authorization_whitelist),
    ] {
        // Apache RocketMQ's proxy shares these lists and names gRPC calls in them.
        let is_valid = |item: &&str| item.parse::<i32>().is_ok() || item.starts_with("apache.rocketmq.");
        if let Some(item) = list_items(list).find(|item| !is_valid(item)) {
            let reason = format!("{item:?} is not a request code; expected numbers separated by commas");
            return Err(Refused::Value(key, reason));
        }
    }
    if config.authorization_enabled && !config.authentication_enabled {
        let reason =
            "requires authenticationEnabled=true, because a client could otherwise claim to be any user";
        return Err(Refused::Value("authorizationEnabled", reason.into()));
    }
    if config.acl_enable && config.authentication_enabled && !config.authorization_enabled {
        let reason = "authenticationEnabled=true replaces ACL 1.0, so no permission would be checked; set \
                      authorizationEnabled=true, or remove one of the two keys";
        return Err(Refused::Value("aclEnable", reason.into()));
    }
    let lacks_credentials = config.inner_client_authentication_credentials.trim().is_empty();
    if config.authenticates() && config.enable_dleger_commit_log && lacks_credentials {
        let key = if config.authentication_enabled { "authenticationEnabled" } else { "aclEnable" };
        let reason = "the replicas of a Raft group must authenticate to each other; set the same \
                      innerClientAuthenticationCredentials={\"accessKey\":\"NAME\",\"secretKey\":\"PASSWORD\"} on all of them";
        return Err(Refused::Value(key, reason.into()));
    }
    Ok(())
}

pub(super) fn check_trusted_addresses(list: &str) -> Result<(), Refused> {
    let Some(item) = split_list(list).find(|item| parse_network(item).is_none() && !is_name(item)) else {
        return Ok(());
    };
    let reason = format!(
        "{item:?} is not an IP address, a CIDR block or a host name; expected a list such as 192.0.2.7,10.1.0.0/16,admin"
    );
    Err(Refused::Value("trustedAddresses", reason))
}

/// A resolver would read `10.1` as the address 10.0.0.1.
fn is_name(text: &str) -> bool {
    is_host(text) && text.contains(|c: char| c.is_ascii_alphabetic()) && !text.contains(':')
}

/// Rejects custom Java classes: their rules would silently not apply.
fn check_classes(config: &BrokerConfig) -> Result<(), Refused> {
    let classes: [(_, _, &[&str]); 6] = [
        ("authenticationProvider", &config.authentication_provider, &["DefaultAuthenticationProvider"]),
        (
            "authenticationMetadataProvider",
            &config.authentication_metadata_provider,
            &["LocalAuthenticationMetadataProvider"],
        ),
        (
            "authenticationStrategy",
            &config.authentication_strategy,
            &["StatelessAuthenticationStrategy", "StatefulAuthenticationStrategy"],
        ),
        ("authorizationProvider", &config.authorization_provider, &["DefaultAuthorizationProvider"]),
        (
            "authorizationMetadataProvider",
            &config.authorization_metadata_provider,
            &["LocalAuthorizationMetadataProvider"],
        ),
        (
            "authorizationStrategy",
            &config.authorization_strategy,
            &["StatelessAuthorizationStrategy", "StatefulAuthorizationStrategy"],
        ),
    ];
    for (key, class, built_in) in classes {
        let (package, name) = class.trim().rsplit_once('.').unwrap_or(("", class.trim()));
        let is_apache = package.is_empty() || package.starts_with("org.apache.rocketmq.auth.");
        let is_built_in = is_apache && built_in.contains(&name);
        if config.authentication_enabled && !class.trim().is_empty() && !is_built_in {
            let reason = format!(
                "custom Java classes are not supported; remove the key or use Apache RocketMQ's {}",
                built_in.join(" or ")
            );
            return Err(Refused::Value(key, reason));
        }
    }
    Ok(())
}

pub(super) fn risks(config: &BrokerConfig) -> Vec<String> {
    let risks = [
        (
            config.acl_enable && config.authentication_enabled,
            "aclEnable=true is ignored because authenticationEnabled=true takes precedence; set \
             migrateAuthFromV1Enabled=true to import the accounts of plain_acl.yml",
        ),
        (
            config.authentication_enabled && !config.authorization_enabled,
            "authenticationEnabled=true without authorizationEnabled=true allows every user every operation",
        ),
        (
            config.auth_audit_only && config.authenticates(),
            "authAuditOnly=true: requests that fail authentication or authorization are logged but still served",
        ),
    ];
    risks.into_iter().filter(|(applies, _)| *applies).map(|(_, risk)| risk.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use quorate_base::env::Disk;

    use super::super::{Error, Loaded, Sources, is_shared, load};
    use super::*;

    fn broker(lines: &[&str]) -> Result<Loaded<BrokerConfig>, Error> {
        let overrides = lines.iter().map(|line| (*line).to_owned()).collect();
        load(&Sources { overrides, ..Sources::default() }, &Disk::real())
    }

    #[test]
    fn the_settings_of_the_apache_manual_are_accepted() {
        let config = broker(&[
            "authenticationEnabled=true",
            "authenticationProvider=org.apache.rocketmq.auth.authentication.provider.DefaultAuthenticationProvider",
            "authenticationMetadataProvider=org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider",
            "authenticationStrategy=org.apache.rocketmq.auth.authentication.strategy.StatefulAuthenticationStrategy",
            "authenticationWhitelist=34, 35,apache.rocketmq.v2.QueryRouteRequest",
            "authorizationEnabled=true",
            "authorizationProvider=org.apache.rocketmq.auth.authorization.provider.DefaultAuthorizationProvider",
            "authorizationMetadataProvider=org.apache.rocketmq.auth.authorization.provider.LocalAuthorizationMetadataProvider",
        ])
        .unwrap();
        assert_eq!((config.warnings(), config.unsupported()), (&[][..], None));
    }

    #[test]
    fn settings_that_would_protect_less_than_they_claim_are_rejected() {
        let raft = ["enableDLegerCommitLog=true", "dLegerGroup=g", "dLegerPeers=n0-h:1", "dLegerSelfId=n0"];
        for (lines, expected) in [
            (vec!["authorizationEnabled=true"], "requires authenticationEnabled=true"),
            (
                vec![
                    "authenticationEnabled=true",
                    "authorizationProvider=com.example.DefaultAuthorizationProvider",
                ],
                "custom Java classes are not supported",
            ),
            (vec!["authenticationWhitelist=HEART_BEAT"], "\"HEART_BEAT\" is not a request code"),
            (
                vec!["trustedAddresses=admin,10.1"],
                "\"10.1\" is not an IP address, a CIDR block or a host name",
            ),
            (vec!["trustedAddresses=10.0.0.0/33"], "\"10.0.0.0/33\" is not an IP address"),
            (vec!["trustedProxies=10.0.0.0/8,proxy"], "\"proxy\" is not an IP address"),
            ([&raft[..], &["aclEnable=true"]].concat(), "set the same innerClientAuthenticationCredentials"),
        ] {
            let error = broker(&lines).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn security_settings_are_neither_updated_at_run_time_nor_replicated() {
        let config = broker(&[]).unwrap();
        for key in SECURITY_KEYS {
            assert!(
                matches!(config.with_changes(&format!("{key}=true")), Err(Error::BlackListed(_))),
                "{key}"
            );
            assert!(!is_shared::<BrokerConfig>(key), "{key}");
        }
    }

    #[test]
    fn networks_match_ipv4_clients_of_a_dual_stack_listener() {
        let networks = Networks::parse("192.0.2.7; 10.1.0.0/16,2001:db8::/32").unwrap();
        for (address, expected) in
            [("192.0.2.7", true), ("::ffff:10.1.2.3", true), ("2001:db8::1", true), ("192.0.2.8", false)]
        {
            assert_eq!(networks.contains(address.parse().unwrap()), expected, "{address}");
        }
    }
}

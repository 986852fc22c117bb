//! The addresses that a host of a cluster can have.

use std::net::IpAddr;

/// Parses the address of a host, and returns its usual spelling. Other machines must be able to reach it, and a certificate to list it.
pub(crate) fn host_address(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    const LOCAL: &str =
        "other hosts cannot reach a loopback address; for a cluster on this machine, run quorate up";
    if let Ok(address) = bare.parse::<IpAddr>() {
        return match address.to_canonical() {
            address if address.is_loopback() => Err(LOCAL),
            IpAddr::V6(address) if address.is_unicast_link_local() => Err(
                "a link-local address needs an interface, which differs between machines; use another address",
            ),
            address if address.is_unspecified() || address.is_multicast() => {
                Err("expected the address of one host")
            }
            address => Ok(address.to_string()),
        };
    }
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let last = name.rsplit('.').next().unwrap_or_default();
    if name.is_empty() {
        Err("a host is empty; remove the extra comma")
    } else if last == "localhost" {
        Err(LOCAL)
    } else if name.len() > 253
        || !name.split('.').all(is_label)
        || last.bytes().all(|byte| byte.is_ascii_digit())
    {
        Err("expected a host name or an IP address, without a port, a user or an interface")
    } else {
        Ok(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_one_spelling() {
        for (text, expected) in [
            (" 192.0.2.1", "192.0.2.1"),
            ("::ffff:192.0.2.1", "192.0.2.1"),
            ("[2001:DB8:0::1]", "2001:db8::1"),
            ("MQ-1.Example.", "mq-1.example"),
        ] {
            assert_eq!(host_address(text).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn addresses_that_cannot_work_are_rejected() {
        let long = "a".repeat(64);
        let bad = "|.|..|../a|a/b|-a|a-|a b|a;b|$(a)|root@a|a:9876|192.0.2.1:9876|192.0.2.256|192.0.2|010.0.0.1|[a]|\
                   127.0.0.2|::1|localhost|0.0.0.0|::|224.0.0.1|fe80::1|fe80::1%eth0|主机";
        for text in bad.split('|').chain([long.as_str()]) {
            assert!(host_address(text).is_err(), "{text}");
        }
    }
}

//! The syntax of hosts, addresses and address lists.

use std::net::Ipv6Addr;

/// Returns whether a text is `host:port`, with an IP address or a syntactically valid name as the host.
pub fn is_host_and_port(address: &str) -> bool {
    let parts = address.trim().rsplit_once(':');
    parts.is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok_and(|port| port != 0))
}

/// Returns whether a text is an IP address or a syntactically valid host name.
pub fn is_host(host: &str) -> bool {
    if let Some(inner) = host.strip_prefix('[') {
        return inner.strip_suffix(']').is_some_and(is_ipv6);
    }
    is_ipv6(host) || is_name_or_ipv4(host)
}

/// Returns the items of a list. People also separate them with commas or spaces, which no item can contain.
pub fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let is_separator = |character: char| character.is_whitespace() || ";,|；，、".contains(character);
    list.split(is_separator).filter(|item| !item.is_empty())
}

fn is_ipv6(host: &str) -> bool {
    let (address, interface) = host.split_once('%').map_or((host, None), |(ip, name)| (ip, Some(name)));
    address.parse::<Ipv6Addr>().is_ok() && interface.is_none_or(|name| name.split('.').all(is_label))
}

fn is_name_or_ipv4(host: &str) -> bool {
    let labels: Vec<&str> = host.strip_suffix('.').unwrap_or(host).split('.').collect();
    let numbers: Option<Vec<u32>> = labels.iter().map(|label| label.parse().ok()).collect();
    let is_in_range = match numbers.as_deref() {
        // The resolver also accepts short forms such as 0 and 127.1, whose last number fills the remaining bytes.
        Some([leading @ .., last]) => {
            leading.len() < 4
                && leading.iter().all(|number| *number <= 255)
                && *last <= u32::MAX >> (8 * leading.len())
        }
        _ => true,
    };
    is_in_range && labels.into_iter().all(is_label)
}

/// Container platforms resolve names with underscores.
fn is_label(label: &str) -> bool {
    !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_ip_addresses_or_names() {
        let valid = "10.0.0.1 0 127.1 :: ::1 [::1] fe80::1%eth0 [fe80::1%2] localhost mq_broker-0.svc. 3f2a9c 1.example";
        for host in valid.split(' ') {
            assert!(is_host(host) && is_host_and_port(&format!("{host}:9876")), "{host}");
        }
        let invalid = "|\"10.0.0.1\"|10.0.0.256|10.0.0.1.5|10.0..1|10.0.0.1/24|a b|a,b|a:1,b|http://a|${HOST}|<ip>|[::1|[a]|*";
        for host in invalid.split('|') {
            assert!(!is_host(host) && !is_host_and_port(&format!("{host}:9876")), "{host}");
        }
    }

    #[test]
    fn lists_split_at_any_common_separator() {
        for list in ["a:1;b:2", " a:1 ; b:2; ", "a:1,b:2", "a:1, b:2", "a:1 b:2", "a:1；b:2", "a:1，b:2"] {
            assert_eq!(split_list(list).collect::<Vec<_>>(), ["a:1", "b:2"], "{list}");
        }
    }
}

//! A DNS server for the host names of the replicas. It never forwards a query.

use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};

use tokio::net::UdpSocket;

const HEADER: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];
const NO_ERROR: u8 = 0;
const NAME_ERROR: u8 = 3;
const TTL_SECONDS: u32 = 30;

/// Returns the host name of a replica.
pub(crate) fn name(node: usize) -> String {
    format!("n{node}.quorate.test")
}

/// The address of each replica, or `None` while the server drops all queries.
#[derive(Debug, Default)]
pub(crate) struct Zone(Mutex<Option<Vec<Ipv4Addr>>>);

impl Zone {
    pub(crate) fn set(&self, addresses: Option<Vec<Ipv4Addr>>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    /// Serves queries until the future is dropped.
    pub(crate) async fn serve(&self, socket: UdpSocket) {
        let mut query = [0; 512];
        loop {
            if let Ok((len, client)) = socket.recv_from(&mut query).await
                && let Some(response) = self.respond(&query[..len])
            {
                // The resolver repeats a query whose response is lost.
                let _ = socket.send_to(&response, client).await;
            }
        }
    }

    /// Returns the response to a query with one question (RFC 1035, section 4.1).
    fn respond(&self, query: &[u8]) -> Option<Vec<u8>> {
        let addresses = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        let (mut labels, mut at) = (Vec::new(), HEADER);
        while let len @ 1.. = usize::from(*query.get(at)?) {
            labels.push(String::from_utf8_lossy(query.get(at + 1..at + 1 + len)?));
            at += 1 + len;
        }
        // The name ends with a zero byte, which the type and the class follow.
        let question = query.get(HEADER..at + 5)?;
        let asked = labels.join(".");
        let node = (0..addresses.len()).find(|node| name(*node).eq_ignore_ascii_case(&asked));
        let address = node.filter(|_| query[at + 1..at + 3] == TYPE_A).map(|node| addresses[node]);
        let code = if node.is_some() { NO_ERROR } else { NAME_ERROR };
        let answers = u8::from(address.is_some());
        let mut response = vec![query[0], query[1], 0x85, 0x80 | code, 0, 1, 0, answers, 0, 0, 0, 0];
        response.extend(question);
        if let Some(address) = address {
            // A pointer to the name in the question, type A, class IN.
            response.extend([0xc0, 12, 0, 1, 0, 1]);
            response.extend(TTL_SECONDS.to_be_bytes());
            response.extend([0, 4]);
            response.extend(address.octets());
        }
        Some(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(name: &str, record_type: u8) -> Vec<u8> {
        let mut query = vec![0xab, 0xcd, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(label.len() as u8);
            query.extend(label.as_bytes());
        }
        query.extend([0, 0, record_type, 0, 1]);
        query
    }

    fn zone() -> Zone {
        let zone = Zone::default();
        zone.set(Some(vec![Ipv4Addr::new(10, 77, 0, 1), Ipv4Addr::new(10, 77, 0, 9)]));
        zone
    }

    #[test]
    fn only_the_ipv4_addresses_of_replicas_resolve() {
        let response = zone().respond(&query("N1.quorate.test", 1)).unwrap();
        assert_eq!(response[..8], [0xab, 0xcd, 0x85, 0x80, 0, 1, 0, 1]);
        assert!(response.ends_with(&[0, 4, 10, 77, 0, 9]));
        let code_and_answers = |name, record_type| {
            let response = zone().respond(&query(name, record_type)).unwrap();
            (response[3] & 15, response[7])
        };
        assert_eq!(code_and_answers("n1.quorate.test", 28), (NO_ERROR, 0));
        assert_eq!(code_and_answers("n2.quorate.test", 1), (NAME_ERROR, 0));
    }

    #[test]
    fn a_truncated_query_and_a_query_during_an_outage_get_no_response() {
        let (zone, query) = (zone(), query("n0.quorate.test", 1));
        for len in 0..query.len() {
            assert_eq!(zone.respond(&query[..len]), None);
        }
        zone.set(None);
        assert_eq!(zone.respond(&query), None);
    }
}

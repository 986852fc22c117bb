//! TLS on the gRPC port.

use super::pki::{Dialer, Pki};
use super::{Cluster, MUTUAL, PROXY, strs};
use crate::gateway::Gateway;
use crate::harness::grpc::{Headers, pb};
use crate::harness::http2::Http2;
use crate::harness::{PATIENCE, free_port, wait};

/// Returns the addresses of the gRPC port and the remoting port.
fn start_broker(cluster: &mut Cluster) -> [String; 2] {
    let grpc_port = free_port();
    let port = cluster.spawn_broker(&[&format!("grpcServerPort={grpc_port}")]);
    cluster.last().wait_for_line("boot success", PATIENCE);
    [grpc_port, port].map(|port| format!("127.0.0.1:{port}"))
}

async fn is_served(dialer: &Dialer, address: &str) -> bool {
    let Ok(stream) = dialer.open_http2(address).await else { return false };
    let probed = Http2::over(stream).await.probe(&Headers::of("client-1")).await;
    probed.is_ok_and(|code| code == pb::Code::IllegalTopic)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_grpc_port_serves_tls_and_plaintext_also_behind_a_proxy() {
    let pki = Pki::new("ca");
    let mut cluster = Cluster::start(&pki.settings(&[]));
    let [address, remoting] = start_broker(&mut cluster);
    for dialer in [Dialer::default(), pki.client(None)] {
        assert!(is_served(&dialer, &address).await);
        assert!(is_served(&dialer.behind(PROXY), &address).await);
    }
    assert!(!is_served(&pki.client(None), &remoting).await);
    cluster
        .last()
        .wait_for_line("a gRPC client connected to a remoting port; set its endpoint to port", PATIENCE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_grpc_port_enforces_mutual_tls() {
    let pki = Pki::new("ca");
    let mut cluster = Cluster::start(&pki.settings(&MUTUAL));
    let [address, _] = start_broker(&mut cluster);
    assert!(is_served(&pki.client(Some(&pki)), &address).await);
    assert!(!is_served(&pki.client(None), &address).await);
    assert!(!is_served(&Dialer::default(), &address).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_gateway_encrypts_the_grpc_calls_of_tls_clients_only() {
    let (pki, other) = (Pki::new("ca"), Pki::new("other"));
    let mut cluster = Cluster::start(&pki.settings(&[]));
    start_broker(&mut cluster);
    // The second gateway does not trust the broker, so only its plaintext calls can arrive.
    for (own, is_trusted) in [(&pki, true), (&other, false)] {
        let mut gateway = Gateway::start(&cluster.namesrv(), &strs(&own.settings(&[])));
        let address = gateway.grpc_address.clone();
        wait("a plaintext call", async || is_served(&Dialer::default(), &address).await.then_some(())).await;
        if is_trusted {
            wait("a TLS call", async || is_served(&own.client(None), &address).await.then_some(())).await;
        } else {
            assert!(!is_served(&own.client(None), &address).await);
            gateway.process.wait_for_line("cannot relay to a broker over TLS", PATIENCE);
        }
    }
}

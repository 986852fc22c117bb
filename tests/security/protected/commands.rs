//! What the product's own tools and servers can do from a foreign address.

use quorate_base::env::Disk;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{OUTSIDE, PROTECTED, Site};
use crate::harness::{
    GROUP, Mqadmin, Outgoing, Peer, STABLE_LEADER, Servers, request, texts, update_topic, wait,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_stranger_can_create_and_use_a_topic_but_not_export_destroy_or_reconfigure() {
    let site = Site::start(&[]).await;
    let (leader, copy) = (site.address(site.leader().await), site.folder.path().join("copy"));
    site.mqadmin_on(0, &format!("createUser -b {leader} -u app -p secret-of-app")).exits(0, "");
    for namesrv in [site.namesrv_addr(), site.gateway.clone()] {
        let stranger = |line: &str| Mqadmin::new(line).at(&namesrv);
        stranger("updateTopic -c DefaultCluster -t T -r 2 -w 2").exits(0, "success");
        stranger("updateSubGroup -c DefaultCluster -g G").exits(0, "success");
        site.await_route("T").await;
        stranger("sendMessage -t T -p hello").exits(0, "SEND_OK");
        for line in [
            &format!("backup -g {GROUP} --to {}", copy.display()),
            "createUser -c DefaultCluster -u evil -p password-of-evil -t Super",
            "updateBrokerConfig -c DefaultCluster -k fileReservedTime -v 0",
            &format!("removePeer -g {GROUP} -i n2"),
            "deleteTopic -c DefaultCluster -t T --allowLoss",
            "purgeTopic -t T",
            "updateTopic -c DefaultCluster -t T -r 2 -w 2 -p 2",
            "updateTopic -c DefaultCluster -t T -r 2 -w 2 -a +retention.ms=1000 --allowLoss",
            "updateSubGroup -c DefaultCluster -g G -s false",
            &format!("wipeWritePerm -b {GROUP}"),
        ] {
            let printed = stranger(line).run().printed();
            assert!(printed.contains(PROTECTED) && printed.contains("trustedAddresses"), "{line}: {printed}");
        }
    }
    site.mqadmin("health").exits(0, "");
    // The entry records have the users' passwords.
    let peer = Peer::new(&leader);
    let position = u64::from_str_radix(&peer.send(&Outgoing::default()).await.msg_id[16..], 16).unwrap();
    for position in [0].into_iter().chain(position.saturating_sub(400)..position) {
        let body = peer.by_position(position).await.body.to_bytes();
        assert!(!String::from_utf8_lossy(&body).contains("RMQ_SYS_RAFT_LOG"), "at {position}");
    }

    let trust = format!("updateBrokerConfig -c DefaultCluster -k trustedAddresses -v {}", site.net().host());
    site.mqadmin_on(0, &trust).exits(0, "success");
    wait("a trusted backup", async || {
        site.mqadmin(&format!("backup -g {GROUP} --to {}", copy.display())).run().is_success().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_foreign_server_gets_neither_the_log_nor_a_route_until_an_operator_admits_it() {
    let site = Site::start(&["brokerEnrollmentSeconds=3"]).await;
    let leader = site.leader().await;
    site.peer(leader).send_texts("T", &["secret"]).await;
    let (outside, address) = (site.net().node(OUTSIDE), site.replicas[leader].address);

    // A slave asks for the log from its start.
    let mut slave = TcpStream::connect((address.ip(), address.port() + 1)).await.unwrap();
    let _ = slave.write_all(&[0; 8]).await;
    assert_eq!(slave.read(&mut [0; 64]).await.unwrap_or(0), 0);

    let peers =
        Vec::from_iter(site.replicas.iter().map(|it| format!("n{}-{}", it.id, it.raft_address))).join(";");
    let raft = format!("brokerName={GROUP} enableDLegerCommitLog=true dLegerGroup={GROUP} dLegerSelfId=n3");
    let replica =
        site.start_broker(OUTSIDE, 10911, &format!("{raft} dLegerPeers={peers};n3-{outside}:10913"));
    wait("its rejection", async || {
        replica.output().contains("does not accept a Raft connection").then_some(())
    })
    .await;
    site.mqadmin_on(0, &format!("addPeer -g {GROUP} -i n3 -p {outside}:10913")).exits(0, "");
    let added = Peer::new(format!("{outside}:10911"));
    assert_eq!(texts(&added.queue_as_of(&site.peer(leader), "T", 0).await), ["secret"]);

    // It connects from an address that no broker has used.
    let net = site.net();
    net.ip(1, &format!("addr add {}/24 dev eth0", net.ipv4(50)));
    net.ip(1, &format!("route add {outside}/32 dev eth0 src {}", net.ipv4(50)));
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let foreign =
        site.start_broker(1, 10921, &format!("brokerName=foreign namesrvAddr={}", site.namesrv_addr));
    Peer::new(format!("{}:10921", net.node(1))).ok(update_topic("T", 4, "")).await;
    wait("its rejection", async || foreign.output().contains(PROTECTED).then_some(())).await;
    assert!(site.name_server().listed("foreign").await.is_empty());
    let trust = format!("updateNamesrvConfig -k trustedAddresses -v {}", net.ipv4(50));
    site.mqadmin_on(OUTSIDE, &trust).exits(0, "success");
    site.name_server().await_master("foreign", &format!("{}:10921", net.node(1))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn an_empty_replica_admits_a_leader_that_its_file_does_not_list() {
    let mut site = Site::start(&[]).await;
    let outside = site.net().node(OUTSIDE);
    let peers =
        Vec::from_iter(site.replicas.iter().map(|it| format!("n{}-{}", it.id, it.raft_address))).join(";");
    let raft = format!("brokerName={GROUP} enableDLegerCommitLog=true dLegerGroup={GROUP} dLegerSelfId=n3");
    let own = format!("namesrvAddr={} dLegerPeers={peers};n3-{outside}:10913", site.namesrv_addr);
    let _added = site.start_broker(OUTSIDE, 10911, &format!("{raft} {own} {}", STABLE_LEADER.join(" ")));
    site.mqadmin_on(0, &format!("addPeer -g {GROUP} -i n3 -p {outside}:10913")).exits(0, "");
    site.mqadmin_on(0, "health --wait 90").exits(0, "");
    site.mqadmin_on(0, &format!("transferLeader -g {GROUP} -i n3")).exits(0, "n3 at");
    let leader = Peer::new(format!("{outside}:10911"));
    leader.send_texts("T", &["kept"]).await;

    site.kill(1);
    Disk::real().remove_folder(&site.replicas[1].store).unwrap();
    site.restart(1).await;
    site.mqadmin_on(0, &format!("replaceHost --host {} -w 90", site.net().node(1))).exits(0, "are healthy");
    assert_eq!(texts(&site.peer(1).queue_as_of(&leader, "T", 0).await), ["kept"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_registered_slave_replicates_without_a_setting() {
    let site = Site::start(&[]).await;
    let common = format!("brokerName=pair namesrvAddr={}", site.namesrv_addr);
    let _master = site.start_broker(1, 10921, &format!("{common} brokerIP2={}", site.net().node(1)));
    let _slave = site.start_broker(2, 10921, &format!("{common} brokerRole=SLAVE brokerId=1"));
    let [master, slave] = [1, 2].map(|node| Peer::new(format!("{}:10921", site.net().node(node))));
    let position = u64::from_str_radix(&master.send(&Outgoing::default()).await.msg_id[16..], 16).unwrap();
    wait("the copy", async || slave.try_ask(request::view(position)).await).await;
}

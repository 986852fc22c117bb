//! Small requests that name a large record do not multiply it in memory.

use quorate::env::Disk;
use quorate::remoting::RequestCode;
use rustix::process::{Resource, Rlimit, prlimit};

use crate::consumers::send_back;
use crate::harness::*;
use crate::transactions::{COMMIT, Half};

const LIMIT_BYTES: u64 = 512 << 20;
const REQUESTS: i32 = 150;

fn peak_rss_bytes(process: &ChildProcess) -> u64 {
    let path = format!("/proc/{}/status", process.pid().as_raw_nonzero());
    let status = String::from_utf8(Disk::real().read(path.as_ref()).unwrap()).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_requests_for_one_large_record_stay_within_the_memory_limit() {
    let cluster = Processes::start(&["mappedFileSizeCommitLog=67108864", "transactionCheckInterval=3600000"]);
    let limit = Rlimit { current: Some(LIMIT_BYTES), maximum: Some(LIMIT_BYTES) };
    prlimit(Some(cluster.broker.pid()), Resource::Data, limit).unwrap();
    let (peer, body) = (cluster.peer(), vec![b'x'; 4_000_000]);
    let sent =
        peer.send(&Outgoing { body: &body, properties: &[("KEYS", "k")], ..Outgoing::default() }).await;
    let message = peer.by_id(&sent.msg_id).await;
    let half = Half::of_answer(&peer.ok(Half::request("H", "half", &[]).with_body(body)).await, "half");
    let dead = {
        peer.ok(send_back(&message, -1, 0)).await;
        peer.queue("%DLQ%G", 0).await.remove(0)
    };
    let (position, end) = (message.position.to_string(), i64::MAX.to_string());
    let by_key =
        [("topic", "T"), ("key", "k"), ("maxNum", "32"), ("beginTimestamp", "0"), ("endTimestamp", &end)];
    let peek = [("topic", "T"), ("consumerGroup", "G"), ("queueId", "0"), ("maxMsgNums", "32")];
    for request in [
        request(RequestCode::ViewMessageById, &[("offset", &position)]),
        request(RequestCode::QueryMessage, &by_key),
        request(RequestCode::PeekMessage, &peek),
        // These two copy the record. Only the first commit stores anything.
        half.end(COMMIT),
        send_back(&dead, -1, 0),
    ] {
        let mut socket = cluster.socket().await;
        for opaque in 0..REQUESTS {
            socket.send(opaque, request.clone()).await;
        }
        // The responses stay unread while another client is served.
        for _ in 0..10 {
            peer.by_id(&sent.msg_id).await;
        }
        for _ in 0..REQUESTS {
            let response = socket.receive().await.unwrap_or_else(|| panic!("{}", cluster.broker.output()));
            assert_eq!(response.code, 0, "{}: {:?}", request.code, response.remark);
        }
        let peak = peak_rss_bytes(&cluster.broker);
        assert!(peak < LIMIT_BYTES / 2, "request {} raised the RSS to {} MiB", request.code, peak >> 20);
    }
    cluster.stop();
}

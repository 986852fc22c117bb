//! `quorate up --chaos` and `quorate up -- COMMAND`.

use std::process::{Command, Output};
use std::time::Duration;

use quorate_base::env::Disk;
use quorate_base::message::{BatchMessage, encode_batch};
use quorate_base::model::Topic;
use quorate_protocol::remoting::RequestCode;
use quorate_protocol::remoting::header::GetRouteInfoRequestHeader;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::grpc::{consumer, producer};
use crate::harness::grpc::{Client, Headers, code, pb};
use crate::harness::{
    ChildProcess, Outgoing, Peer, Pop, Pull, QUORATE, free_port, next_begin, port_with_room, records,
    request, texts, update_topic, wait,
};

const WITHIN: Duration = Duration::from_secs(120);

/// Returns `quorate up`, on ports that no other test takes, with a script in which `$0` is the executable.
fn up(directory: &TempDir, options: &str, script: &str) -> Command {
    let mut command = Command::new(QUORATE);
    let ports =
        [("namesrv", free_port()), ("broker", port_with_room(225) + 2), ("gateway", port_with_room(514))];
    command.current_dir(directory).env("TMPDIR", directory.path()).arg("up");
    command.args(ports.map(|(name, port)| format!("--{name}-port={port}"))).args(options.split_whitespace());
    command.args(["mappedFileSizeCommitLog=1048576", "--", "timeout", "300", "sh", "-ec", script, QUORATE]);
    command
}

fn report(directory: &TempDir) -> Value {
    serde_json::from_slice(&Disk::real().read(&directory.path().join("quorate-report/report.json")).unwrap())
        .unwrap()
}

fn assert_exit(output: &Output, code: i32) {
    assert_eq!(output.status.code(), Some(code), "{}", String::from_utf8_lossy(&output.stderr));
}

/// A single broker with the topic T, under one kind of fault. The test is the application.
struct Run {
    process: ChildProcess,
    directory: TempDir,
    remoting: Peer,
    grpc: Client,
}

impl Run {
    async fn start(kind: &str, attributes: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let options = format!(
            "--replicas 1 --chaos={kind} --interval 2 grpcClientConsumerMinLongPollingTimeoutMillis=10"
        );
        let script = "echo $NAMESRV_ADDR $QUORATE_GRPC_ENDPOINT ready; exec cat";
        let mut process = ChildProcess::start("up", &mut up(&directory, &options, script));
        process.wait_for_line(" ready\n", WITHIN);
        let output = process.output();
        let words: Vec<_> =
            output.lines().find(|line| line.ends_with(" ready")).unwrap().split(' ').collect();
        let route = request::get_routeinfo_by_topic(&GetRouteInfoRequestHeader {
            topic: Topic::new("TBW102"),
            accept_standard_json_only: true,
        });
        let route: Value = Peer::new(words[0]).ok(route).await.json().unwrap();
        let remoting = Peer::new(route["brokerDatas"][0]["brokerAddrs"]["0"].as_str().unwrap());
        remoting.ok(update_topic("T", 1, attributes)).await;
        Self { process, directory, remoting, grpc: Headers::of("app").connect(words[1]) }
    }

    /// Closes the command's input, and returns the report.
    fn finish(mut self) -> Value {
        assert!(self.process.wait().success(), "{}", self.process.output());
        report(&self.directory)
    }
}

fn hits(report: &Value) -> u64 {
    report["faults"].as_array().unwrap().iter().map(|fault| fault["hits"].as_u64().unwrap()).sum()
}

#[test]
fn a_command_has_standard_output_and_the_exit_code_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let script = r"printf 'one\r\n\n\377two' | $0 produce T >&2; $0 consume T --count 2; exit 7";
    let output = up(&directory, "--replicas 1", script).output().unwrap();
    assert_exit(&output, 7);
    assert_eq!(output.stdout, b"one\n\xfftwo\n");
    assert_eq!(Disk::real().list(directory.path()).unwrap().len(), 0);
}

#[test]
fn consume_waits_for_a_topic_and_filters_it() {
    let script = "$0 consume T --from end --tag Aa --count 1 --json 2> notice &
                  until grep -qs waiting notice; do sleep 0.1; done
                  echo same-hash | $0 produce T --tag BB >&2
                  echo wanted | $0 produce T --tag Aa --key k -p region=eu >&2
                  wait $!";
    let output = up(&tempfile::tempdir().unwrap(), "--replicas 1", script).output().unwrap();
    assert_exit(&output, 0);
    let message: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        [&message["body"], &message["properties"]["KEYS"], &message["properties"]["region"]],
        ["wanted", "k", "eu"]
    );
}

#[test]
fn produce_and_consume_behave_like_unix_tools() {
    let script = r#"printf '\377\376a\0\r\0\n\0b\0' | $0 produce Wide >&2; $0 consume Wide --from 10m --no-follow
        printf '{\n}' | $0 produce Whole --whole >&2; $0 consume Whole --no-follow
        $0 consume Whole --from 0s --no-follow
        printf 'k1:x\nk2:y:z\nbare\nk1:lost\n' | $0 produce Keyed --key-separator : 2>&1 >/dev/null || echo "exit $?"
        $0 consume Keyed --no-follow --verbose | cut -d ' ' -f 5- | sort
        echo later | $0 produce Keyed -p DELAY=18 | cut -d ' ' -f 1
        $0 consume Wide | head -1
        seq 100000 | $0 produce Many 2>stopped | head -1 >/dev/null
        test "$(sed 's/.*stopped after sending line //' stopped)" = "$($0 consume Many --no-follow | tail -1)"
        seq 5 | $0 produce Shared >&2
        for options in '--count 2' --no-follow --no-follow; do $0 consume Shared --group G $options | tr '\n' ' '; echo; done
        $0 up --data data 2>&1 | cut -d / -f 1 | cut -d ';' -f 1
        $0 up --chaos kill 2>&1 || $0 up --chaos mvn verify 2>&1 || true"#;
    let output = up(&tempfile::tempdir().unwrap(), "--replicas 1 --data data", script).output().unwrap();
    assert_exit(&output, 0);
    let printed = String::from_utf8(output.stdout).unwrap();
    let expected = [
        "a",
        "b",
        "{",
        "}",
        "quorate produce: line 3 and the later ones were not sent: the line lacks the key separator",
        "exit 1",
        "keys=k1  x",
        "keys=k2  y:z",
        "Scheduled",
        "a",
        "1 2 ",
        "3 4 5 ",
        "",
        "quorate up: a cluster is already running in data",
        "quorate up: kill: expected key=value; to choose the faults, write --chaos=kill",
        "quorate up: mvn: expected key=value; to run a command, put -- before it",
    ];
    assert_eq!(Vec::from_iter(printed.lines()), expected);
}

/// The application starts after several intervals, sends a batch, and then hangs on a send whose response is lost.
#[tokio::test]
async fn the_report_agrees_with_a_late_and_bursty_application() {
    let run = Run::start("lost-response,check-back", "").await;
    let batch = encode_batch(&[b"a", b"b", b"c"].map(|body| BatchMessage { flag: 0, body, properties: "" }));
    let send = async || {
        let request = Outgoing { body: &batch, ..Outgoing::default() }.batch();
        let start = tokio::time::Instant::now();
        tokio::time::timeout(Duration::from_secs(4), run.remoting.call(request)).await.map_err(|_| start)
    };
    // The time without a client is the subject of this test.
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(run.process.output().matches(" s  ").count(), 1, "{}", run.process.output());
    let (mut acknowledged, mut waiting_since) = (0, None);
    while acknowledged == 0 || waiting_since.is_none() {
        waiting_since = send().await.err();
        acknowledged += if waiting_since.is_none() { 3 } else { 0 };
    }
    let hung = waiting_since.unwrap().elapsed().as_secs_f64();
    let report = run.finish();
    let client = &report["clients"][0];
    assert_eq!((&client["count"], &client["stalledAtEnd"]), (&json!(acknowledged), &json!(true)), "{report}");
    assert!(client["longestStall"].as_f64().unwrap() > hung / 2.0, "{report}");
    assert_eq!(report["neverHit"], json!(["check-back"]));
    assert!(
        report["faults"].as_array().unwrap().iter().filter(|fault| fault["hits"] == 0).count() <= 2,
        "{report}"
    );
}

#[test]
fn a_signal_stops_the_command_and_the_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let mut process =
        ChildProcess::start("up", &mut up(&directory, "--replicas 1 --chaos", "echo ready; exec sleep 300"));
    process.wait_for_line("ready\n", WITHIN);
    assert_eq!(process.terminate().code(), Some(130), "{}", process.output());
    assert_eq!(report(&directory)["exitCode"], 143);
    assert_eq!(Disk::real().list(directory.path()).unwrap().len(), 1);
}

#[test]
fn impossible_faults_are_rejected_and_servers_have_none() {
    let directory = tempfile::tempdir().unwrap();
    for (options, code) in [("--replicas 1 --chaos=kill", 1), ("--chaos=flood", 2), ("--seed 1", 2)] {
        assert_exit(&up(&directory, options, "touch ran").output().unwrap(), code);
    }
    assert_eq!(Disk::real().list(directory.path()).unwrap().len(), 0);
    for server in ["broker", "gateway", "namesrv"] {
        let output = Command::new(QUORATE).args([server, "--chaos"]).output().unwrap();
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("unexpected argument '--chaos'"),
            "{output:?}"
        );
    }
}

#[test]
fn produce_splits_a_batch_that_is_too_large_and_names_the_lines_that_it_has_not_stored() {
    let script = r#"(seq 3000; head -c 9000 /dev/zero | tr '\0' x; echo; seq 3002 3010) >lines
        $0 produce T <lines 2>&1 >sent | cut -d : -f 2
        $0 consume T --no-follow >stored; seq 3000 | cmp - stored; wc -l <sent
        seq 2000 | $0 produce Later -p TIMER_DELAY_MS=1000 | grep -c Scheduled
        $0 consume Later --count 2000 | sort -n >stored; seq 2000 | cmp - stored
        $0 consume T --no-follow --group G >stored; seq 3000 | cmp - stored
        $0 consume T --no-follow --group G"#;
    let output =
        up(&tempfile::tempdir().unwrap(), "--replicas 1 maxMessageSize=8192", script).output().unwrap();
    assert_exit(&output, 0);
    let printed = String::from_utf8(output.stdout).unwrap();
    let [error, "3000", "2000"] = Vec::from_iter(printed.lines())[..] else { panic!("{printed}") };
    assert!(error.contains(" 3001 ") && error.contains("not acknowledged, and no line after 30"), "{error}");
}

#[test]
fn keyed_lines_keep_their_order_in_batches_while_leaders_fail() {
    let directory = tempfile::tempdir().unwrap();
    let options = "--groups 2 --chaos=kill,transfer --interval 2 --seed 1 raftLeaderWaitMs=5000";
    let script = r#"$0 mqadmin updateTopic -c DefaultCluster -t T >&2
        (n=0; until [ -e stop ]; do seq $((n + 1)) $((n += 300)); sleep 0.1; done) | sed -u 's/.*\(.\)$/\1:&/' | tee lines |
            $0 produce T --key-separator : >/dev/null
        $0 consume T --no-follow | sed 's/.*\(.\)$/\1:&/' | sort -s -t : -k 1,1 >stored
        sort -s -t : -k 1,1 lines | cmp - stored"#;
    let mut process = ChildProcess::start("up", &mut up(&directory, options, script));
    for kind in ["kill", "transfer"] {
        process.wait_for_line(&format!(" s  {kind} n"), WITHIN);
    }
    Disk::real().replace(&directory.path().join("stop"), b"").unwrap();
    assert!(process.wait().success(), "{}", process.output());
}

#[test]
fn three_secured_groups_lose_no_line_while_their_leaders_fail() {
    let directory = tempfile::tempdir().unwrap();
    let options =
        "--secure --groups 3 --chaos=kill,pause,transfer --interval 2 --seed 1 raftLeaderWaitMs=5000";
    let script =
        "(n=0; until [ -e stop ]; do echo $((n += 1)); sleep 0.2; done) | tee sent | $0 produce T >/dev/null
                  $0 consume T --no-follow | uniq | cmp - sent";
    let mut process = ChildProcess::start("up", &mut up(&directory, options, script));
    for kind in ["kill", "pause", "transfer"] {
        process.wait_for_line(&format!(" s  {kind} n"), WITHIN);
    }
    Disk::real().replace(&directory.path().join("stop"), b"").unwrap();
    assert!(process.wait().success(), "{}", process.output());
    let report = report(&directory);
    let faults = report["faults"].as_array().unwrap();
    assert!(faults.windows(2).all(|pair| pair[0]["end"].as_f64() <= pair[1]["start"].as_f64()), "{report}");
    assert!(
        report["unreadTopics"]["T"].as_u64().unwrap() >= report["clients"][0]["count"].as_u64().unwrap(),
        "{report}"
    );
    assert_eq!(report["seed"], 1);
}

#[tokio::test]
async fn a_busy_send_is_not_stored() {
    let (run, mut stored) = (Run::start("busy", "").await, 0);
    wait("a busy response", async || {
        let code = run.remoting.call(Outgoing::default().v2()).await.code;
        stored += u64::from(code == 0);
        (code == 2).then_some(())
    })
    .await;
    wait("a busy status", async || {
        let code = code(&producer::try_send(&run.grpc, vec![producer::message("T", "m")]).await.status);
        stored += u64::from(code == pb::Code::Ok);
        (code == pb::Code::TooManyRequests).then_some(())
    })
    .await;
    let report = run.finish();
    assert_eq!((hits(&report), report["unreadTopics"]["T"].as_u64().unwrap_or(0)), (2, stored), "{report}");
}

#[tokio::test]
async fn a_send_whose_response_is_lost_is_stored() {
    let (run, mut sent) = (Run::start("lost-response", "").await, 0);
    wait("a timeout", async || {
        sent += 1;
        tokio::time::timeout(Duration::from_secs(4), run.remoting.call(Outgoing::default().v2())).await.err()
    })
    .await;
    wait("a gRPC timeout", async || {
        sent += 1;
        let response = producer::try_send(&run.grpc, vec![producer::message("T", "m")]).await;
        (code(&response.status) == pb::Code::ProxyTimeout).then_some(())
    })
    .await;
    let report = run.finish();
    assert_eq!((hits(&report), &report["unreadTopics"]["T"]), (2, &json!(sent)), "{report}");
}

#[tokio::test]
async fn every_kind_of_consumer_gets_a_message_again() {
    let run = Run::start("redeliver", "").await;
    let mut sent = 0;
    let mut send = async || {
        sent += 1;
        producer::send(&run.grpc, producer::message("T", &sent.to_string())).await.offset
    };
    let pull = wait("a repeated pull", async || {
        let pull = Pull { offset: send().await, ..Pull::default() };
        (next_begin(&run.remoting.pull(&pull).await) == pull.offset).then_some(pull)
    })
    .await;
    let again = run.remoting.pull(&pull).await;
    assert_eq!(
        (texts(&records(&again)), next_begin(&again)),
        (vec![(pull.offset + 1).to_string()], pull.offset + 1)
    );
    run.remoting.commit("G", "T", 0, 1).await;

    wait("a repeated POP", async || {
        send().await;
        let popped = Pop { group: "pop", invisible_ms: 5000, ..Pop::default() }.from(&run.remoting).await;
        for message in &popped {
            run.remoting.ok(message.ack("pop")).await;
        }
        popped.iter().any(|popped| popped.message.reconsume_times > 0).then_some(())
    })
    .await;

    run.remoting.ok(consumer::update_group("push", false, 16)).await;
    wait("a second attempt", async || {
        send().await;
        let messages = consumer::try_receive(&run.grpc, &consumer::push("push")).await.ok()?;
        for message in messages.chunks(1) {
            consumer::ack(&run.grpc, "push", message).await;
        }
        messages.iter().any(|message| consumer::system(message).delivery_attempt() == 2).then_some(())
    })
    .await;

    let dead = [("group", "G"), ("offset", "0"), ("delayLevel", "-1"), ("maxReconsumeTimes", "0")];
    run.remoting.ok(request(RequestCode::ConsumerSendMsgBack, &dead)).await;
    let groups = &run.finish()["consumerGroups"];
    assert_eq!(
        groups["G"],
        json!({ "delivered": pull.offset + 2, "redelivered": 1, "unconsumed": sent - 1, "deadLetters": 1 })
    );
    assert!(
        groups["pop"]["redelivered"].as_u64() > Some(0) && groups["push"]["redelivered"] == 1,
        "{groups}"
    );
}

#[tokio::test]
async fn a_transaction_whose_commit_is_lost_stays_open() {
    let run = Run::start("check-back", "+message.type=TRANSACTION").await;
    wait("a lost commit", async || {
        let before = run.remoting.max_offset("T", 0).await;
        let sent = producer::send(&run.grpc, producer::half("T", &before.to_string())).await;
        assert_eq!(
            producer::end(&run.grpc, "T", &sent, pb::TransactionResolution::Commit).await,
            pb::Code::Ok
        );
        (run.remoting.max_offset("T", 0).await == before).then_some(())
    })
    .await;
    let report = run.finish();
    assert_eq!((hits(&report), &report["openTransactions"]), (1, &json!({ "T": 1 })), "{report}");
}

#[tokio::test]
async fn a_grpc_response_can_exceed_the_buffers_of_the_gateway() {
    let run = Run::start("check-back", "").await;
    run.remoting.ok(update_topic("T", 8, "")).await;
    run.remoting.ok(consumer::update_group("G", false, 16)).await;
    let body = vec![7; 900 << 10];
    for queue_id in 0..8 {
        run.remoting.commit("G", "T", queue_id, 0).await;
        run.remoting.send(&Outgoing { queue_id, body: &body, ..Outgoing::default() }).await;
    }
    let request = pb::ReceiveMessageRequest {
        message_queue: consumer::queue("T", "broker-a", -1),
        ..consumer::simple("G")
    };
    assert!(consumer::receive(&run.grpc, &request, 8).await.iter().all(|message| message.body == body));
    assert_eq!(run.finish()["consumerGroups"]["G"]["delivered"], 8);
}

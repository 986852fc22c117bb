use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_base::env::spawn;
use quorate_protocol::remoting::{
    ClientConfig, Language, RequestCode, Server, ServerConfig, Service, version,
};
use tokio::sync::Notify;

use super::*;

const OWN: &str = "127.0.0.1:1";

/// What a leader made for a test does with a request.
#[derive(Debug, Clone, Copy)]
enum Behaviour {
    Answer,
    /// Says that it does not lead.
    Refuse,
    /// Says nothing.
    Silence,
    /// Closes the connection.
    Close,
    /// Answers when the test lets it.
    Late,
    /// Takes no further request before the test lets it.
    Stuck,
}

/// A replica at which requests arrive.
struct Replica {
    behaviour: Mutex<Behaviour>,
    /// Requests that arrived.
    seen: Mutex<Vec<Command>>,
    /// Lets a late answer go.
    answer: Arc<Notify>,
    address: String,
}

struct Serving(Arc<Replica>);

impl Service for Serving {
    async fn call(&self, connection: &Connection, request: Command) -> Answer {
        self.0.seen.lock().unwrap().push(request);
        let done = Command::response(ResponseCode::Success).with_remark(self.0.address.clone());
        let behaviour = *self.0.behaviour.lock().unwrap();
        match behaviour {
            Behaviour::Answer => Answer::Now(done),
            Behaviour::Stuck => {
                self.0.answer.notified().await;
                Answer::Now(done)
            }
            Behaviour::Late => {
                let answer = Arc::clone(&self.0.answer);
                Answer::later(async move {
                    answer.notified().await;
                    done
                })
            }
            Behaviour::Refuse => Answer::Now(refusal(true, replication::Error::NotLeader.into())),
            Behaviour::Silence => Answer::Never,
            Behaviour::Close => {
                connection.close();
                Answer::Never
            }
        }
    }

    fn closed(&self, _: &Connection) {}
}

impl Replica {
    async fn start(behaviour: Behaviour) -> Arc<Self> {
        let server = Server::bind("127.0.0.1:0", ServerConfig::default()).await.unwrap();
        let replica = Arc::new(Self {
            behaviour: Mutex::new(behaviour),
            seen: Mutex::default(),
            answer: Arc::default(),
            address: server.local_addr().to_string(),
        });
        spawn(server.serve(Arc::new(Serving(Arc::clone(&replica))), pending::<()>()));
        replica
    }

    fn leads_in(&self, term: u64) -> Role {
        Role::Follower { term: Term(term), leader: Some(self.address.clone()) }
    }

    fn seen(&self) -> usize {
        self.seen.lock().unwrap().len()
    }

    /// Waits for the first request.
    async fn is_asked(&self) {
        while self.seen() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

/// A follower, the source of its role, and how often it carried something out itself.
struct Follower {
    forward: Forward,
    role: watch::Sender<Role>,
    config: BrokerConfig,
    client: Client,
    here: AtomicUsize,
}

impl Follower {
    fn start(role: Role) -> Self {
        let (sender, receiver) = watch::channel(role);
        Self {
            forward: Forward::new(receiver, OWN.into(), &ClientSecurity::default()),
            role: sender,
            config: BrokerConfig { raft_leader_wait_ms: 5_000, ..BrokerConfig::default() },
            client: Client::new(ClientConfig::default()),
            here: AtomicUsize::new(0),
        }
    }

    /// Carries a request out that came over some connection.
    async fn run(&self, request: Command) -> Result<Command, Error> {
        let replica = Replica::start(Behaviour::Silence).await;
        let connection = self.client.connect(&replica.address, Duration::from_secs(5)).await.unwrap();
        let effect = match request.request_code().unwrap() {
            RequestCode::SendMessageV2 | RequestCode::ConsumerSendMsgBack => Effect::Store,
            RequestCode::UpdateAndCreateTopic => Effect::Change,
            _ => Effect::Repeatable,
        };
        let waiting = self.forward.take(
            effect,
            &caller_of(&connection, &request),
            request,
            Instant::now(),
            &self.config,
        )?;
        let here = async |_| {
            self.here.fetch_add(1, Ordering::Relaxed);
            match self.forward.role.borrow().is_leader() {
                true => Ok(Command::response(ResponseCode::Success).with_remark("here")),
                false => Err(replication::Error::NotLeader.into()),
            }
        };
        self.forward.run(waiting, None, here).await
    }

    async fn answered_by(&self, request: Command) -> String {
        self.run(request).await.unwrap().remark.unwrap()
    }

    /// Changes the role once a replica has seen a request.
    async fn change_when_seen(&self, replica: &Replica, role: Role) {
        replica.is_asked().await;
        self.role.send_replace(role);
    }
}

fn send() -> Command {
    Command::request(RequestCode::SendMessageV2).with_body("body")
}

fn query() -> Command {
    Command::request(RequestCode::QueryConsumerOffset)
}

fn nobody_leads(term: u64) -> Role {
    Role::Follower { term: Term(term), leader: None }
}

#[test]
fn a_request_is_handed_on_once() {
    let follower =
        |term, leader: Option<&str>| Role::Follower { term: Term(term), leader: leader.map(str::to_owned) };
    let on = |term| Step::Forward { leader: "leader".into(), term: Term(term) };
    for (role, forwarded, expected) in [
        (Role::Leader(Term(3)), None, Step::Here),
        (Role::Leader(Term(3)), Some(9), Step::Here),
        (follower(3, None), None, Step::Wait),
        (follower(3, Some("leader")), None, on(3)),
        (follower(3, Some("leader")), Some(2), Step::Reject),
        (follower(3, Some("leader")), Some(3), Step::Reject),
        (follower(3, Some("leader")), Some(4), Step::Wait),
        (follower(3, Some(OWN)), None, Step::Wait),
    ] {
        assert_eq!(step(&role, OWN, forwarded.map(Term)), expected, "{role:?} {forwarded:?}");
    }
}

#[tokio::test]
async fn a_request_is_handed_on_with_its_origin_and_its_answer_comes_back() {
    let leader = Replica::start(Behaviour::Answer).await;
    let follower = Follower::start(leader.leads_in(7));
    assert_eq!(follower.answered_by(send().with_field("a", "1")).await, leader.address);
    let seen = leader.seen.lock().unwrap();
    let fields = &seen[0].ext_fields;
    assert_eq!((fields.get("a"), fields.get(FORWARDED)), (Some("1"), Some("7")));
    assert!(fields.get(CLIENT).unwrap().parse::<SocketAddr>().is_ok());
    assert_eq!(&*seen[0].body.to_bytes(), b"body");
    assert_eq!(forwarded_in(&seen[0]), Some(Term(7)));
}

#[tokio::test]
async fn a_one_way_send_is_forwarded_one_way() {
    let leader = Replica::start(Behaviour::Answer).await;
    let follower = Follower::start(leader.leads_in(7));
    let mut request = send();
    request.mark_oneway();
    follower.run(request).await.unwrap();
    leader.is_asked().await;
    assert!(leader.seen.lock().unwrap()[0].is_oneway());
}

/// A consumer commits one-way when it shuts down, so nothing repeats the commit.
#[tokio::test]
async fn a_one_way_commit_or_unlock_follows_a_leadership_transfer() {
    for code in [RequestCode::UpdateConsumerOffset, RequestCode::UnlockBatchMq] {
        let (old, new) = (Replica::start(Behaviour::Refuse).await, Replica::start(Behaviour::Answer).await);
        let follower = Follower::start(old.leads_in(6));
        let mut request = Command::request(code);
        request.mark_oneway();
        let (result, ()) =
            tokio::join!(follower.run(request), follower.change_when_seen(&old, new.leads_in(7)));
        result.unwrap();
        assert_eq!(new.seen(), 1);
        assert!(new.seen.lock().unwrap()[0].is_unawaited());
    }
}

/// Producers that send one-way are as fast as they are let, and others wait for their answers on the same connection.
#[tokio::test]
async fn one_way_requests_wait_for_a_leader_that_is_behind() {
    let leader = Replica::start(Behaviour::Stuck).await;
    let follower = Follower::start(leader.leads_in(7));
    let replica = Replica::start(Behaviour::Silence).await;
    let connection = follower.client.connect(&replica.address, Duration::from_secs(5)).await.unwrap();
    let run = |request| {
        let waiting = follower.forward.take(
            Effect::Store,
            &caller_of(&connection, &request),
            request,
            Instant::now(),
            &follower.config,
        );
        follower
            .forward
            .run(waiting.unwrap(), None, async |_| Err::<Command, _>(replication::Error::NotLeader.into()))
    };
    let flood = async {
        leader.is_asked().await;
        let mut sends = std::pin::pin!(async {
            for _ in 0..24 {
                let mut request = send().with_body(vec![0; 4 << 20]);
                request.flag |= 2;
                run(request).await.unwrap();
            }
        });
        // Until they wait, or are all sent.
        let are_sent = tokio::time::timeout(Duration::from_millis(500), &mut sends).await.is_ok();
        *leader.behaviour.lock().unwrap() = Behaviour::Answer;
        leader.answer.notify_one();
        if !are_sent {
            sends.await;
        }
    };
    let (answer, ()) = tokio::join!(run(send()), flood);
    assert_eq!(answer.unwrap().remark, Some(leader.address.clone()));
}

#[tokio::test]
async fn a_request_waits_for_a_leader() {
    let leader = Replica::start(Behaviour::Answer).await;
    let follower = Follower::start(nobody_leads(6));
    let elect = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        follower.role.send_replace(leader.leads_in(7));
    };
    let (answer, ()) = tokio::join!(follower.answered_by(send()), elect);
    assert_eq!(answer, leader.address);
}

/// Go's clients take a refusal to take a message back for success, and Java's one to tell an offset for a new group.
#[tokio::test]
async fn what_must_not_be_refused_waits_for_longer_than_a_send() {
    let leader = Replica::start(Behaviour::Answer).await;
    let sent_back = Command::request(RequestCode::ConsumerSendMsgBack);
    let by_go = Command { language: Language::Go, ..sent_back };
    let by_old_java = Command { version: version::V5_0_0 - 1, ..query() };
    for request in [by_go, by_old_java] {
        let mut follower = Follower::start(nobody_leads(6));
        follower.config.raft_leader_wait_ms = 0;
        let elect = async {
            while follower.forward.room.total() == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            follower.role.send_replace(leader.leads_in(7));
        };
        let (answer, ()) = tokio::join!(follower.answered_by(request), elect);
        assert_eq!(answer, leader.address);
    }
}

#[tokio::test]
async fn a_request_is_carried_out_here_when_this_replica_is_elected() {
    let follower = Follower::start(nobody_leads(6));
    let elect = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        follower.role.send_replace(Role::Leader(Term(7)));
    };
    let (answer, ()) = tokio::join!(follower.answered_by(send()), elect);
    assert_eq!((answer.as_str(), follower.here.load(Ordering::Relaxed)), ("here", 1));
}

#[tokio::test]
async fn without_a_leader_the_client_is_told_to_try_again() {
    let mut follower = Follower::start(nobody_leads(6));
    follower.config.raft_leader_wait_ms = 30;
    let error = follower.run(send()).await.unwrap_err();
    assert_eq!(error.code(), ResponseCode::ServiceNotAvailable);
    assert!(error.to_string().contains("raftLeaderWaitMs"), "{error}");
    // Another replica learns that nothing was done.
    let error = follower.run(send().with_field(FORWARDED, "6")).await.unwrap_err();
    assert!(error.is_not_leader(), "{error}");
    assert_eq!(refusal(true, error).ext_fields.get(NOT_LEADER), Some("true"));
}

#[tokio::test]
async fn a_dead_leader_costs_the_time_until_the_next_one_is_elected() {
    let gone = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let leader = Replica::start(Behaviour::Answer).await;
    let dead = Role::Follower { term: Term(6), leader: Some(gone.to_string()) };
    let follower = Follower::start(dead);
    let elect = async {
        tokio::time::sleep(Duration::from_millis(80)).await;
        follower.role.send_replace(leader.leads_in(7));
    };
    let (answer, ()) = tokio::join!(follower.answered_by(send()), elect);
    assert_eq!(answer, leader.address);
}

#[tokio::test]
async fn a_replica_that_does_not_lead_any_more_is_left_for_the_one_that_does() {
    let old = Replica::start(Behaviour::Refuse).await;
    let new = Replica::start(Behaviour::Answer).await;
    let follower = Follower::start(old.leads_in(6));
    let (answer, ()) =
        tokio::join!(follower.answered_by(send()), follower.change_when_seen(&old, new.leads_in(7)));
    assert_eq!(answer, new.address);
    assert_eq!(new.seen.lock().unwrap()[0].ext_fields.get(FORWARDED), Some("7"));
}

#[tokio::test]
async fn a_send_without_an_answer_is_not_repeated_and_a_question_is() {
    for behaviour in [Behaviour::Close, Behaviour::Silence] {
        let old = Replica::start(behaviour).await;
        let new = Replica::start(Behaviour::Answer).await;
        let follower = Follower::start(old.leads_in(6));
        let (answer, ()) =
            tokio::join!(follower.run(send()), follower.change_when_seen(&old, new.leads_in(7)));
        let error = answer.unwrap_err();
        assert_eq!(error.code(), ResponseCode::ServiceNotAvailable, "{behaviour:?}: {error}");
        assert_eq!((old.seen(), new.seen()), (1, 0));

        let old = Replica::start(behaviour).await;
        follower.role.send_replace(old.leads_in(8));
        let (answer, ()) =
            tokio::join!(follower.answered_by(query()), follower.change_when_seen(&old, new.leads_in(9)));
        assert_eq!(answer, new.address, "{behaviour:?}");
        assert_eq!([old, new].map(|leader| is_repeated(&leader.seen.lock().unwrap()[0])), [false, true]);
    }
}

/// An update that waits at a leader with a hung disk is executed by its successor. A second execution, when the disk
/// resumes, would overwrite later updates.
#[tokio::test]
async fn a_change_is_carried_out_once() {
    let change = || Command::request(RequestCode::UpdateAndCreateTopic);
    let old = Replica::start(Behaviour::Silence).await;
    let new = Replica::start(Behaviour::Answer).await;
    let follower = Follower::start(old.leads_in(6));
    let (answer, ()) = tokio::join!(follower.run(change()), follower.change_when_seen(&old, new.leads_in(7)));
    assert_eq!(answer.unwrap_err().code(), ResponseCode::ServiceNotAvailable);
    // The leader that it was handed on to has been replaced meanwhile: it gives it back.
    let error = follower.run(change().with_field(FORWARDED, "6")).await.unwrap_err();
    assert!(error.is_not_leader(), "{error}");
    assert_eq!(new.seen(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_gets_only_a_moment_to_respond() {
    let (_sender, mut role) = watch::channel(Role::Leader(quorate_base::model::Term(7)));
    let start = Instant::now();
    until_deposed(std::future::pending(), "old:1", &mut role, OPERATOR_PATIENCE).await.unwrap_err();
    assert_eq!(start.elapsed(), DEPOSED_WAIT);
}

#[tokio::test]
async fn a_leader_that_is_paused_is_not_waited_for_after_an_election() {
    let old = Replica::start(Behaviour::Silence).await;
    let new = Replica::start(Behaviour::Answer).await;
    let mut follower = Follower::start(old.leads_in(6));
    // Only the election can end the wait.
    follower.config.forward_timeout = 3_600_000;
    let sent = tokio::time::timeout(Duration::from_secs(60), follower.run(send()));
    let answered = async { (sent.await.expect("the wait ends"), Instant::now()) };
    let elected = async {
        follower.change_when_seen(&old, new.leads_in(7)).await;
        Instant::now()
    };
    let ((answer, answered), elected) = tokio::join!(answered, elected);
    assert_eq!(answer.unwrap_err().code(), ResponseCode::ServiceNotAvailable);
    let waited = answered - elected;
    assert!(waited + Duration::from_millis(5) > DEPOSED_WAIT, "{waited:?}");
}

#[tokio::test]
async fn a_leader_that_steps_down_is_waited_for_a_moment() {
    let old = Replica::start(Behaviour::Late).await;
    let new = Replica::start(Behaviour::Answer).await;
    let follower = Follower::start(old.leads_in(6));
    let step_down = async {
        follower.change_when_seen(&old, new.leads_in(7)).await;
        old.answer.notify_one();
    };
    let (answer, ()) = tokio::join!(follower.answered_by(send()), step_down);
    assert_eq!((answer, new.seen()), (old.address.clone(), 0), "it is not sent again");
}

#[tokio::test]
async fn what_waits_is_bounded() {
    let follower = Follower::start(nobody_leads(6));
    let replica = Replica::start(Behaviour::Silence).await;
    let connection = follower.client.connect(&replica.address, Duration::from_secs(5)).await.unwrap();
    let take = |user: &str, bytes: usize| {
        let request = send().with_field(USER, user).with_body(vec![0; bytes]);
        follower.forward.take(
            Effect::Store,
            &caller_of(&connection, &request),
            request,
            Instant::now(),
            &follower.config,
        )
    };
    let taken: Vec<Waiting> = (0..15).map(|_| take("a", 4 << 20).unwrap()).collect();
    for (user, bytes) in [("a", 4 << 20), ("a", 0), ("b", 4 << 20)] {
        assert_eq!(take(user, bytes).unwrap_err().code(), ResponseCode::ServiceNotAvailable);
    }
    assert!(take("b", 0).is_ok());
    drop(taken);
    assert!(take("a", 4 << 20).is_ok());
}

#[tokio::test]
async fn what_one_connection_sends_arrives_in_order() {
    let leader = Replica::start(Behaviour::Answer).await;
    let follower = Follower::start(leader.leads_in(7));
    let replica = Replica::start(Behaviour::Silence).await;
    let connection = follower.client.connect(&replica.address, Duration::from_secs(5)).await.unwrap();
    let forward = Arc::new(follower.forward);
    let mut answers = Vec::new();
    for number in 0..300 {
        // Tokio's budget ends somewhere in between.
        tokio::task::consume_budget().await;
        let request = send().with_field("number", number.to_string());
        let waiting = forward
            .take(Effect::Store, &caller_of(&connection, &request), request, Instant::now(), &follower.config)
            .unwrap();
        let forward = Arc::clone(&forward);
        let answer = begun(async move {
            let here = async |_| Err(replication::Error::NotLeader.into());
            forward.run(waiting, None, here).await.unwrap()
        });
        match answer.await {
            // The connection is not open yet: wait for it.
            Answer::Later(answer) if number == 0 => drop(answer.await),
            Answer::Later(answer) => answers.push(spawn(answer)),
            Answer::Now(_) | Answer::Never => panic!("no answer can have come yet"),
        }
    }
    for answer in answers.into_iter().rev() {
        assert_eq!(answer.await.unwrap().code, 0);
    }
    let seen = leader.seen.lock().unwrap();
    let numbers: Vec<_> = seen.iter().map(|request| request.ext_fields.get("number").unwrap()).collect();
    assert_eq!(numbers, (0..300).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_gateways_send_is_not_repeated_behind_a_later_one() {
    for (effect, is_repeated) in [(Effect::Replayable, false), (Effect::Store, true)] {
        let leader = Replica::start(Behaviour::Answer).await;
        let Follower { forward, role: _role, config, client, .. } = Follower::start(leader.leads_in(2));
        let [first, second] = [(); 2].map(|()| forward.order.ticket(1, Some(Term(1)), Instant::now()));
        second.finish(&Command::response(ResponseCode::Success));
        drop(second);
        first.requeue();
        let connection = client.connect(&leader.address, Duration::from_secs(5)).await.unwrap();
        let waiting = forward.take(effect, &caller_of(&connection, &send()), send(), Instant::now(), &config);
        let result = forward.run::<Command, _>(waiting.unwrap(), Some(&first), |_| pending()).await;
        assert_eq!(result.unwrap_or_else(Command::from).code, if is_repeated { 0 } else { 14 });
        assert_eq!(leader.seen(), usize::from(is_repeated));
    }
}

#[tokio::test]
async fn an_unanswered_send_is_only_looked_up_once_a_later_one_is_stored() {
    let (old, new) = (Replica::start(Behaviour::Silence).await, Replica::start(Behaviour::Answer).await);
    let Follower { forward, role, config, client, .. } = Follower::start(old.leads_in(1));
    let [first, second] = [(); 2].map(|()| forward.order.ticket(1, None, Instant::now()));
    let connection = client.connect(&old.address, Duration::from_secs(5)).await.unwrap();
    let waiting =
        forward.take(Effect::Replayable, &caller_of(&connection, &send()), send(), Instant::now(), &config);
    let overtake = async {
        old.is_asked().await;
        second.finish(&Command::response(ResponseCode::Success));
        drop(second);
        role.send_replace(new.leads_in(2));
    };
    let (result, ()) =
        tokio::join!(forward.run::<Command, _>(waiting.unwrap(), Some(&first), |_| pending()), overtake);
    assert_eq!(result.unwrap().code, 0);
    assert_eq!(new.seen.lock().unwrap()[0].ext_fields.get(REPLAY_MS), Some(&*LOOKUP_ONLY_MS.to_string()));
}

#[tokio::test]
async fn an_unanswered_send_is_not_stored_before_the_later_ones_are_looked_up() {
    let (old, new) = (Replica::start(Behaviour::Silence).await, Replica::start(Behaviour::Answer).await);
    let Follower { forward, role, config, client, .. } = Follower::start(old.leads_in(1));
    let connection = client.connect(&old.address, Duration::from_secs(5)).await.unwrap();
    let run = async |name: &str, ticket: Ticket| {
        let (caller, request) = (caller_of(&connection, &send()), send().with_field("name", name));
        let waiting = forward.take(Effect::Replayable, &caller, request, Instant::now(), &config).unwrap();
        ticket.finish(&forward.run::<Command, _>(waiting, Some(&ticket), |_| pending()).await.unwrap());
    };
    let [first, second] = [(); 2].map(|()| forward.order.ticket(1, None, Instant::now()));
    tokio::join!(run("first", first), run("second", second), async {
        while old.seen() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        role.send_replace(new.leads_in(2));
    });
    let (seen, lookup) = (new.seen.lock().unwrap(), LOOKUP_ONLY_MS.to_string());
    let seen: Vec<_> = seen
        .iter()
        .map(|request| ["name", REPLAY_MS].map(|key| request.ext_fields.get(key).unwrap()))
        .collect();
    assert_eq!(seen, [["second", &*lookup], ["first", &*lookup]]);
}

#[test]
fn forwarded_clients_that_share_a_connection_are_ordered_separately() {
    let key = |client| order_key(1, &send().with_field(CLIENT, client));
    assert_eq!(key("127.0.0.1:5"), key("127.0.0.1:5"));
    assert_ne!(key("127.0.0.1:5"), key("127.0.0.1:6"));
}

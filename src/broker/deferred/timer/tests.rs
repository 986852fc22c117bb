//! The rules of delivery against a simple map: random sends, recalls, clocks, outcomes and leaders.

use std::collections::BTreeMap;

use quorate_base::message::PropertiesRef;
use quorate_base::model::QueueOffset;
use quorate_metadata::{TimerClaim, TimerProgress};

use super::overtake;
use super::wheel::{Entry, Timer, Wheel};

const PRECISION_MS: i64 = 1000;
const REPLICAS: usize = 3;

/// What was sent, and what became of it.
#[derive(Debug, Default)]
struct Sent {
    due_ms: i64,
    recalled: bool,
    /// Clock of each delivery.
    delivered_at: Vec<i64>,
}

/// A turn whose outcome is not known yet.
struct Limbo {
    due: Vec<Timer>,
    claim: TimerClaim,
    first_pending: QueueOffset,
    now_ms: i64,
}

/// A group: the wheel's queue, what is committed, and the memory of each replica.
struct Model {
    random: fastrand::Rng,
    now_ms: i64,
    queue: Vec<Entry>,
    sent: BTreeMap<u64, Sent>,
    progress: TimerProgress,
    wheels: Vec<Wheel>,
    leader: usize,
    limbo: Option<Limbo>,
    /// Nothing is sent any more.
    ends: bool,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed),
            now_ms: 1_000_000_000,
            queue: Vec::new(),
            sent: BTreeMap::new(),
            progress: TimerProgress::default(),
            wheels: (0..REPLICAS).map(|_| Wheel::default()).collect(),
            leader: 0,
            limbo: None,
            ends: false,
        }
    }

    fn step(&mut self) {
        match self.random.u32(0..100) {
            0..40 => self.send(),
            40..50 => self.recall(),
            50..70 => self.now_ms += self.random.i64(0..1500),
            70..72 => {
                self.now_ms += self.random.i64(-30_000..30_000);
            }
            72..75 => {
                self.leader = self.random.usize(0..REPLICAS);
                self.resolve();
            }
            75..78 => {
                // A replica starts again: on its leader, too, whose turns are then resolved by the next one.
                let replica = self.random.usize(0..REPLICAS);
                self.wheels[replica] = Wheel::new(self.progress.clone());
                self.resolve();
            }
            78..83 => {
                let replica = self.random.usize(0..REPLICAS);
                let end = self.random.usize(0..=self.queue.len());
                self.load(replica, end);
                self.wheels[replica].set_progress(self.progress.clone());
            }
            _ => self.turn(),
        }
    }

    fn send(&mut self) {
        // Some are for one time, some come into the queue long after they were accepted.
        let delay_ms = match self.random.u32(0..10) {
            0..5 => self.random.i64(-3000..20_000),
            5..8 => 5000,
            _ => -self.random.i64(0..60_000),
        };
        let due_ms = (self.now_ms + delay_ms).div_euclid(PRECISION_MS) * PRECISION_MS;
        let offset = self.queue.len() as u64;
        self.queue.push(Entry::Message { due_ms, rolled: None, copy_of: None, topic: 0 });
        self.sent.insert(offset, Sent { due_ms, ..Sent::default() });
    }

    /// Takes a message back, if its time has not come.
    fn recall(&mut self) {
        let now_ms = self.now_ms;
        let waiting: Vec<u64> =
            self.sent.iter().filter(|(_, sent)| now_ms <= sent.due_ms).map(|(offset, _)| *offset).collect();
        let Some(offset) = self.random.choice(waiting) else { return };
        let in_limbo = self.limbo.iter().flat_map(|limbo| &limbo.due).any(|timer| timer.offset.0 == offset);
        let sent = self.sent.get_mut(&offset).unwrap();
        // One whose delivery is on its way after a jump of the clock is recalled too late, or not: no matter.
        if in_limbo {
            return;
        }
        self.queue.push(Entry::Recall { due_ms: sent.due_ms, key: offset.to_string() });
        sent.recalled |= sent.delivered_at.is_empty();
    }

    fn load(&mut self, replica: usize, end: usize) {
        let wheel = &mut self.wheels[replica];
        for (at, timer) in self.queue[..end].iter().enumerate().skip(wheel.loaded().0 as usize) {
            wheel.add(QueueOffset(at as u64), timer.clone());
        }
    }

    /// Finds out what became of the last turn.
    fn resolve(&mut self) {
        let Some(Limbo { due, claim, first_pending, now_ms }) = self.limbo.take() else { return };
        if self.random.bool() {
            self.deliver(&due, now_ms);
            self.progress.add(claim, first_pending);
        }
    }

    fn turn(&mut self) {
        self.load(self.leader, self.queue.len());
        // What is sent from here on is not read yet.
        for _ in 0..self.random.u32(0..3) * u32::from(!self.ends) {
            self.send();
        }
        if self.limbo.is_some() {
            self.resolve();
            let (claim, first_pending) = self.wheels[self.leader].nothing_new();
            self.progress.add(claim, first_pending);
        }
        let wheel = &mut self.wheels[self.leader];
        wheel.set_progress(self.progress.clone());
        let due = wheel.due(self.now_ms - PRECISION_MS, self.random.usize(1..6));
        if due.is_empty() {
            return;
        }
        let claims: Vec<_> = (1..=due.len()).map(|count| wheel.claim(&due, count)).collect();
        let (claim, first_pending) = claims[due.len() - 1];
        let left_out = |timer: &Timer| {
            let properties = format!("UNIQ_KEY\u{1}{}\u{2}REAL_TOPIC\u{1}T\u{2}", timer.offset);
            wheel.is_left_out(*timer, PropertiesRef(&properties))
        };
        let kept: Vec<Timer> = due.iter().filter(|timer| !left_out(timer)).copied().collect();
        match self.random.u32(0..10) {
            // Refused.
            0 => {}
            1 => self.limbo = Some(Limbo { due: kept, claim, first_pending, now_ms: self.now_ms }),
            // A broker without replicas could write the first ones only.
            2 => {
                let count = self.random.usize(1..=due.len());
                let (claim, first_pending) = claims[count - 1];
                let written: Vec<Timer> = kept.into_iter().filter(|timer| *timer <= due[count - 1]).collect();
                self.deliver(&written, self.now_ms);
                self.progress.add(claim, first_pending);
            }
            _ => {
                self.deliver(&kept, self.now_ms);
                self.progress.add(claim, first_pending);
            }
        }
    }

    fn deliver(&mut self, due: &[Timer], now_ms: i64) {
        for timer in due {
            self.sent.get_mut(&timer.offset.0).unwrap().delivered_at.push(now_ms);
        }
    }

    /// Returns how many wait for times up to the latest that was delivered.
    fn late(&self) -> usize {
        let Some(latest) = self.progress.claims.last() else { return 0 };
        let waits = |(offset, sent): &(&u64, &Sent)| {
            sent.due_ms <= latest.due_ms && !self.progress.is_done(sent.due_ms, QueueOffset(**offset))
        };
        self.sent.iter().filter(waits).count()
    }

    fn finish(&mut self) {
        self.now_ms =
            self.now_ms.max(self.sent.values().map(|sent| sent.due_ms).max().unwrap_or(0)) + 100_000;
        self.leader = self.random.usize(0..REPLICAS);
        self.resolve();
        self.ends = true;
        loop {
            self.turn();
            if self.limbo.is_none() && self.wheels[self.leader].loaded().0 as usize == self.queue.len() {
                self.wheels[self.leader].set_progress(self.progress.clone());
                if self.wheels[self.leader].count() == 0 {
                    return;
                }
            }
        }
    }
}

#[test]
fn every_timer_is_delivered_once_whatever_happens() {
    for seed in 0..150 {
        let mut model = Model::new(seed);
        for _ in 0..400 {
            model.step();
            let (claims, late) = (model.progress.claims.len(), model.late());
            assert!(claims <= late + 1, "seed {seed}: {claims} claims, {late} late ones");
        }
        model.finish();
        for (offset, sent) in &model.sent {
            let expected = usize::from(!sent.recalled);
            assert_eq!(sent.delivered_at.len(), expected, "seed {seed}, offset {offset}: {sent:?}");
            assert!(
                sent.delivered_at.iter().all(|at| *at >= sent.due_ms + PRECISION_MS),
                "seed {seed}: {sent:?}"
            );
        }
        assert_eq!(model.progress.claims.len(), 1, "seed {seed}");
        assert!(model.progress.first_pending.0 + 4096 > model.queue.len() as u64, "seed {seed}");
    }
}

fn wheel(entries: Vec<Entry>) -> Wheel {
    let mut wheel = Wheel::default();
    for (offset, entry) in (0..).zip(entries) {
        wheel.add(QueueOffset(offset), entry);
    }
    wheel
}

fn message(due_ms: i64) -> Entry {
    Entry::Message { due_ms, rolled: None, copy_of: None, topic: 0 }
}

fn claim(due_ms: i64, offset: u64, scanned: u64) -> TimerClaim {
    TimerClaim { due_ms, offset: QueueOffset(offset), scanned: QueueOffset(scanned) }
}

#[test]
fn a_late_one_is_claimed_together_with_what_was_claimed_before() {
    let mut wheel = wheel(vec![message(5000), message(9000)]);
    let mut progress = TimerProgress::default();
    let deliver = |wheel: &mut Wheel, progress: &mut TimerProgress, offset: u64| {
        let due = wheel.due(i64::MAX, 1);
        assert_eq!(due[0].offset, QueueOffset(offset));
        let (claim, first_pending) = wheel.claim(&due, 1);
        progress.add(claim, first_pending);
        wheel.set_progress(progress.clone());
    };
    deliver(&mut wheel, &mut progress, 0);
    assert_eq!(progress.claims, [claim(5000, 0, 2)]);
    // Two come for times that are over.
    for offset in [2, 3] {
        wheel.add(QueueOffset(offset), message(3000));
    }
    deliver(&mut wheel, &mut progress, 2);
    assert_eq!(progress.claims, [claim(3000, 2, 4), claim(5000, 0, 2)]);
    deliver(&mut wheel, &mut progress, 3);
    assert_eq!(progress.claims, [claim(5000, 0, 4)]);
    deliver(&mut wheel, &mut progress, 1);
    assert_eq!(progress.claims, [claim(9000, 1, 4)]);
    assert_eq!((wheel.count(), wheel.next_due(), progress.first_pending), (0, None, QueueOffset(4)));
}

#[test]
fn a_recall_holds_for_the_message_before_it_at_the_same_time() {
    let recall = |due_ms, key: &str| Entry::Recall { due_ms, key: key.into() };
    let wheel = wheel(vec![
        recall(1000, "early"),
        message(1000),
        recall(1000, "A"),
        recall(1000, "T+B"),
        recall(2000, "C"),
        message(2000),
    ]);
    let left_out = |due_ms, topic, key| {
        let properties = format!("UNIQ_KEY\u{1}{key}\u{2}REAL_TOPIC\u{1}{topic}\u{2}");
        wheel.is_left_out(Timer { due_ms, offset: QueueOffset(1) }, PropertiesRef(&properties))
    };
    for (due_ms, topic, key, expected) in [
        (1000, "T", "A", true),
        (1000, "U", "A", true),
        (1000, "T", "B", true),
        (1000, "U", "B", false),
        (1000, "T", "C", false),
        (2000, "T", "A", false),
        (2000, "T", "C", false),
        (1000, "T", "early", false),
    ] {
        assert_eq!(left_out(due_ms, topic, key), expected, "{due_ms} {topic} {key}");
    }
}

#[test]
fn a_copy_that_java_rolled_takes_the_place_of_what_it_was_copied_from() {
    let text = |times: u32| {
        let rolled = if times > 0 { format!("TIMER_ROLL_TIMES\u{1}{times}\u{2}") } else { String::new() };
        format!("TIMER_OUT_MS\u{1}1000\u{2}UNIQ_KEY\u{1}A\u{2}{rolled}")
    };
    let wheel = wheel((0..3).map(|times| Entry::of(PropertiesRef(&text(times))).unwrap()).collect());
    assert_eq!(wheel.count_at(1000), 3);
    let left_out = (0..3).map(|times| {
        wheel.is_left_out(
            Timer { due_ms: 1000, offset: QueueOffset(times.into()) },
            PropertiesRef(&text(times)),
        )
    });
    assert_eq!(left_out.collect::<Vec<_>>(), [true, true, false]);
}

#[test]
fn records_are_read_by_their_properties() {
    for (text, expected) in [
        ("TIMER_OUT_MS\u{1}7\u{2}", Some(message(7))),
        (
            "TIMER_OUT_MS\u{1}7\u{2}TIMER_DEL_UNIQKEY\u{1}A\u{2}TIMER_ROLL_TIMES\u{1}1\u{2}",
            Some(Entry::Recall { due_ms: 7, key: "A".into() }),
        ),
        (
            "TIMER_OUT_MS\u{1}7\u{2}TIMER_ROLL_TIMES\u{1}2\u{2}UNIQ_KEY\u{1}A\u{2}",
            Some(Entry::Message { due_ms: 7, rolled: Some((2, "A".into())), copy_of: None, topic: 0 }),
        ),
        (
            "TIMER_OUT_MS\u{1}7\u{2}TIMER_COPY_OF\u{1}4711\u{2}",
            Some(Entry::Message { due_ms: 7, rolled: None, copy_of: Some(QueueOffset(4711)), topic: 0 }),
        ),
        ("TIMER_OUT_MS\u{1}soon\u{2}", None),
        ("UNIQ_KEY\u{1}A\u{2}", None),
    ] {
        assert_eq!(Entry::of(PropertiesRef(text)), expected, "{text:?}");
    }
}

#[test]
fn other_topics_share_the_batch_that_overtakes_a_burst() {
    let of =
        |(due_ms, topic, count)| vec![Entry::Message { due_ms, rolled: None, copy_of: None, topic }; count];
    let sent = [(1000, 1, 20), (2000, 2, 10), (1000, 2, 1), (2000, 1, 1), (2000, 3, 1), (9000, 4, 1)];
    let mut wheel = wheel(sent.into_iter().flat_map(of).collect());
    let offsets = |timers: &[Timer]| timers.iter().map(|timer| timer.offset.0).collect::<Vec<_>>();
    let first = overtake::select(&wheel, 2000, 4);
    assert_eq!(offsets(&first), [30, 20, 21, 32]);
    wheel.remove_all(&first);
    assert_eq!(offsets(&overtake::select(&wheel, 2000, 4)), [22, 23, 24, 25]);
    assert_eq!((wheel.count(), offsets(&overtake::select(&wheel, 1000, 4))), (30, vec![]));
}

//! Light queues move from their files to the light index, are deleted and expire, with a crash at every change.

use quorate_base::model::FeatureLevel;

use super::*;

const KEPT: &str = "%LMQ%kept";
const AGAIN: &str = "%LMQ%again";
const GONE: &str = "%LMQ%gone";

impl Run {
    async fn apply(&mut self, planned: &[Planned]) -> io::Result<()> {
        self.append(planned).await?;
        self.commit(self.model.chain.len()).await
    }

    fn checkpoint(&self) -> io::Result<()> {
        self.replica.store.checkpoint_now().map_err(io::Error::other)
    }
}

async fn script(run: &mut Run) -> io::Result<()> {
    let mut number = 0;
    let mut messages = |topics: &[&'static str], len| {
        let each = topics.iter().map(|topic| {
            number += 1;
            message(1, topic, &format!("m{number}"), len)
        });
        each.collect::<Vec<_>>()
    };
    let delete = |topic| [change(1, MetadataCommand::DeleteTopic(Topic::new(topic)))];
    let level = MetadataCommand::SetFeatureLevel { level: FeatureLevel::V5.0, incarnation: "0a".into() };
    run.apply(&[blank(1), members(1)]).await?;
    run.apply(&messages(&[KEPT, AGAIN, KEPT], 10)).await?;
    run.checkpoint()?;
    run.apply(&[change(1, level)]).await?;
    run.apply(&messages(&[KEPT, GONE, AGAIN], 10)).await?;
    run.checkpoint()?;
    let queues = run.replica.store.config().root.join("consumequeue");
    assert!(!queues.join(KEPT).exists() && run.replica.store.queues().is_indexed(&Topic::new(KEPT)));
    run.apply(&messages(&[GONE, AGAIN, KEPT, KEPT, AGAIN], 700)).await?;
    run.apply(&delete(AGAIN)).await?;
    run.apply(&messages(&[AGAIN], 10)).await?;
    run.checkpoint()?;
    run.purge(SEGMENT).await?;
    // The first snapshot lists it, and only the index remembers its deletion.
    run.apply(&delete(GONE)).await?;
    run.apply(&messages(&[KEPT, "T", KEPT, "T", KEPT], 700)).await?;
    run.replica.shared.save_image()?;
    run.checkpoint()?;
    run.apply(&messages(&[GONE], 10)).await?;
    run.purge(2 * SEGMENT).await?;
    run.checkpoint()
}

/// Checks that each snapshot has the offsets of the light queues at its own position.
pub(super) fn check_snapshots(replica: &Replica, chain: &[Planned]) {
    replica.shared.images.flush().unwrap();
    for base in (0..=replica.store.log().written().0 / SEGMENT).map(|number| PhysicalOffset(number * SEGMENT))
    {
        let Some(snapshot) = replica.files.snapshot(base).unwrap() else { continue };
        let mut expected: BTreeMap<&str, u64> = BTreeMap::new();
        for planned in &chain[..usize::try_from(snapshot.last_log_id().next_index()).unwrap()] {
            planned.messages().iter().for_each(|(topic, ..)| *expected.entry(topic).or_default() += 1);
            if let Some(MetadataCommand::DeleteTopic(topic)) = planned.command() {
                expected.remove(topic.as_str());
            }
        }
        expected.retain(|topic, _| Topic::new(topic).is_light());
        let seeds = snapshot.seeds_where(Topic::is_light);
        let found = BTreeMap::from_iter(seeds.iter().map(|seed| (seed.topic.as_str(), seed.offset.0)));
        assert_eq!(found, expected, "at {base}");
    }
}

#[test]
fn light_queues_keep_their_offsets_and_stay_deleted_after_a_crash_in_any_change() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let changes = runtime().block_on(crash_at(0, Loss::Nothing, script));
    assert!(changes.iter().any(|(_, path)| path.ends_with("lightqueues/table")));
    at_every_change(&changes, |change, loss| {
        runtime().block_on(crash_at(change, loss, script));
    });
}

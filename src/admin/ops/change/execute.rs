//! Sends the requests of a plan.

use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use quorate_client::{Request, request};
use quorate_protocol::remoting::body::{CreateTopicListRequestBody, SubscriptionGroupList};
use quorate_protocol::remoting::header::DRAINING;

use super::{Danger, Operation, Plan, Step, Target};
use crate::client::{CALL_TIMEOUT, Problems, Session, accept};
use crate::ops::order::put_layout;
use crate::ops::{access, group, quota, topic};

/// The topics or consumer groups in one request.
const BATCH: usize = 128;
/// For new topics, the broker queries the other groups and waits for the name servers.
const BATCH_TIMEOUT: Duration = Duration::from_secs(30);

impl Plan {
    /// Executes the plan, and returns the brokers that accepted a request. A broker that fails is a problem, and ends the run after
    /// the other brokers have received the same change. Planning again yields the rest.
    pub(crate) async fn apply(
        &self,
        session: &Session,
        accepted: &[Danger],
        problems: &mut Problems,
    ) -> Result<Vec<String>> {
        self.check(accepted)?;
        self.notices.iter().for_each(|notice| problems.notice(notice));
        let mut done = Vec::new();
        let is_one_change = |one: &Step, next: &Step| {
            let is_batch = matches!(one.operation, Operation::PutTopic(_) | Operation::PutConsumerGroup(_));
            discriminant(&one.operation) == discriminant(&next.operation)
                && (is_batch || one.name == next.name)
        };
        for steps in self.steps.chunk_by(is_one_change) {
            if !problems.all_well() {
                break;
            }
            let mut brokers = self.put_configs(session, steps, problems).await?;
            for step in steps {
                brokers.extend(self.execute(session, step, problems).await?);
            }
            brokers.retain(|address| !done.contains(address));
            done.extend(brokers);
        }
        self.scope.report_missing(problems);
        Ok(done)
    }

    /// Executes the steps that create or update topics or consumer groups.
    async fn put_configs(
        &self,
        session: &Session,
        steps: &[Step],
        problems: &mut Problems,
    ) -> Result<Vec<String>> {
        let (mut done, mut draining) = (Vec::new(), Vec::new());
        'targets: for target in &self.scope.targets {
            let requests = config_requests(steps, target)?;
            for (request, within) in &requests {
                let response = session.call(&target.master, request.clone(), *within).await;
                let is_draining =
                    response.as_ref().is_ok_and(|response| response.frame.ext_fields.is_true(DRAINING));
                match response.and_then(|response| accept(&response).map(|()| response.frame)) {
                    Ok(response) => {
                        response
                            .warnings()
                            .for_each(|text| problems.notice(format_args!("{}: {text}", target.master)));
                        continue;
                    }
                    // The plan omits such a group if the user may read its state.
                    Err(error) if is_draining && steps.len() == 1 => draining.push((&target.master, error)),
                    Err(error) => problems.problem(&error),
                }
                continue 'targets;
            }
            done.extend(requests.first().map(|_| target.master.clone()));
        }
        for (address, error) in draining {
            match done.is_empty() {
                true => problems.problem(&error),
                false => problems.notice(format_args!("skipped {address}, because its group is draining")),
            }
        }
        Ok(done)
    }

    async fn execute(&self, session: &Session, step: &Step, problems: &mut Problems) -> Result<Vec<String>> {
        let masters = Vec::from_iter(step.targets.iter().map(|target| target.master.clone()));
        let cluster = self.scope.cluster();
        Ok(match &step.operation {
            Operation::PutTopic(_) | Operation::PutConsumerGroup(_) => Vec::new(),
            Operation::PutLayout(topic, layout) => {
                problems.or_problem(put_layout(session, topic, layout.clone()).await);
                Vec::new()
            }
            Operation::DeleteTopic(name) => {
                let is_deleted =
                    topic::delete(session, cluster.unwrap_or_default(), &masters, name, problems).await?;
                if is_deleted { masters } else { Vec::new() }
            }
            Operation::DeleteConsumerGroup { group, clean_offsets } => {
                group::delete(session, cluster, &masters, group, *clean_offsets, problems).await?
            }
            Operation::Access(change) => {
                let members = Vec::from_iter(step.targets.iter().flat_map(|target| target.members.clone()));
                access::apply(session, &members, change, problems).await
            }
            Operation::Quota(change) => {
                let mut done = Vec::new();
                for address in masters {
                    let Some(warning) = problems.or_problem(quota::change(session, &address, change).await)
                    else {
                        continue;
                    };
                    warning.iter().for_each(|warning| problems.notice(format_args!("{address}: {warning}")));
                    done.push(address);
                }
                done
            }
        })
    }
}

/// Returns the requests for one broker group, with their timeouts. Older brokers accept only single items.
fn config_requests(steps: &[Step], target: &Arc<Target>) -> Result<Vec<(Request, Duration)>> {
    let (mut topics, mut groups, mut requests) = (Vec::new(), Vec::new(), Vec::new());
    for step in steps.iter().filter(|step| step.targets.iter().any(|own| Arc::ptr_eq(own, target))) {
        match &step.operation {
            Operation::PutTopic(config) => topics.push(config.clone()),
            Operation::PutConsumerGroup(config) => groups.push((**config).clone()),
            _ => {}
        }
    }
    for batch in topics.chunks(BATCH) {
        requests.push(match batch {
            [one] => (topic::put_request(one)?, CALL_TIMEOUT),
            _ => {
                let body = CreateTopicListRequestBody { topic_config_list: batch.to_vec() };
                (request::update_and_create_topic_list(&body), BATCH_TIMEOUT)
            }
        });
    }
    for batch in groups.chunks(BATCH) {
        requests.push(match batch {
            [one] => (request::update_and_create_subscriptiongroup(one), CALL_TIMEOUT),
            _ => {
                let body = SubscriptionGroupList { group_config_list: batch.to_vec() };
                (request::update_and_create_subscriptiongroup_list(&body), BATCH_TIMEOUT)
            }
        });
    }
    Ok(requests)
}

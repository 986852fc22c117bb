//! Creates, updates, deletes and lists subscription groups.
//!
//! Source: RocketMQ `AdminBrokerProcessor`, `SubscriptionGroupManager`.

use std::sync::Arc;

use quorate_base::model::FeatureLevel;
use quorate_base::model::attributes;
use quorate_base::model::{Group, SubscriptionGroupConfig, limits};
use quorate_metadata::{ClientChange, MetadataCommand};
use quorate_protocol::remoting::body::{
    DeleteSubscriptionGroupListRequestBody, GroupForbidden, LossCause, SubscriptionGroupWrapper,
};
use quorate_protocol::remoting::header::PauseConsumptionRequestHeader;
use quorate_protocol::remoting::header::UpdateGroupForbiddenRequestHeader;
use tracing::info;

use super::admin::Admin;
use super::paging::Page;
use crate::caller::Caller;
use crate::context::limits::{admit_groups, check_config};
use crate::context::{Context, retry_names};
use crate::error::Error;
use crate::retention::losses;

/// Creates or updates groups. All are validated first, and their changes are proposed together to share a commit.
pub(crate) fn update(
    admin: Arc<Admin>,
    caller: Caller,
    wanted: Vec<SubscriptionGroupConfig>,
) -> Result<impl Future<Output = Result<(), Error>>, Error> {
    let context = &admin.context;
    let new = wanted.iter().filter(|config| context.metadata.groups().get(&config.group_name).is_none());
    let admitted = admit_groups(context, new.count())?;
    let wanted = wanted.into_iter().map(|config| check(context, config)).collect::<Result<Vec<_>, _>>()?;
    for config in &wanted {
        if context.metadata.groups().get(&config.group_name).is_some_and(|known| *known != *config) {
            caller.check_trusted(format_args!("a change of the existing group {}", config.group_name))?;
        }
    }
    let permit = context.replication.permit()?;
    let mut changes = Vec::with_capacity(wanted.len());
    for config in wanted {
        info!(
            group = %config.group_name,
            consume = config.consume_enable,
            caller = %caller.address,
            "updating a subscription group"
        );
        if context.may_write(FeatureLevel::V6) && context.metadata.groups().get(&config.group_name).is_none()
        {
            changes.push(context.creation(config.clone()));
        }
        changes.push(MetadataCommand::PutGroup(Box::new(config)));
    }
    Ok(async move {
        let _admitted = admitted;
        Ok(admin.context.replication.change_all(permit, changes).await?)
    })
}

/// Deletes groups. Their retry and dead-letter topics remain; tools delete them separately.
pub(crate) async fn delete(
    admin: Arc<Admin>,
    caller: Caller,
    groups: Vec<Group>,
    clean_offset: bool,
) -> Result<(), Error> {
    for group in groups {
        let command = MetadataCommand::DeleteGroup { group: group.clone(), clean_offsets: clean_offset };
        let topics = admin.context.metadata.offsets().topics_of(&group);
        let unread = topics.iter().filter_map(|topic| {
            losses::of_group(&admin.context, (&group, topic), LossCause::GroupDeleted, |_| Some(u64::MAX))
        });
        let unread = unread.collect();
        admin.context.change(command).await?;
        admin.context.record_losses(unread).await;
        info!(%group, clean_offset, caller = %caller.address, "group deleted");
        if clean_offset {
            admin.resets.forget_group(&group);
        }
        admin.stats.forget_group(&group);
    }
    Ok(())
}

/// Like [`delete`], after validating all names.
pub(crate) async fn delete_list(
    admin: Arc<Admin>,
    caller: Caller,
    body: DeleteSubscriptionGroupListRequestBody,
) -> Result<(), Error> {
    let mut groups = body.group_name_list;
    if groups.is_empty() {
        return Err(Error::InvalidParameter("The specified group name list is blank.".into()));
    }
    for group in &groups {
        if group.as_str().trim().is_empty() {
            return Err(Error::InvalidParameter("The specified group name is blank.".into()));
        }
        limits::GROUP_NAME.check_len(group.as_str())?;
    }
    groups.sort();
    groups.dedup();
    delete(admin, caller, groups, body.clean_offset).await
}

/// Returns a group. Creates it if automatic creation is allowed, as Apache RocketMQ does.
pub(crate) async fn get(admin: Arc<Admin>, group: Group) -> Result<SubscriptionGroupConfig, Error> {
    admin.context.group(&group).await.map(Arc::unwrap_or_clone)
}

/// Returns a page of the group table and the total number of groups.
pub(crate) fn list(context: &Context, page: &Page) -> (SubscriptionGroupWrapper, usize) {
    context.metadata.groups().page(&|len, version| page.of(len, version))
}

/// Returns whether a group may read a topic, after setting the permission if the request includes one.
pub(crate) async fn read_permission(
    admin: Arc<Admin>,
    caller: Caller,
    request: UpdateGroupForbiddenRequestHeader,
) -> Result<GroupForbidden, Error> {
    let UpdateGroupForbiddenRequestHeader { group, topic, readable } = request;
    let groups = admin.context.metadata.groups();
    if let Some(readable) = readable {
        let added = usize::from(!groups.has_permission_entry(&group, &topic));
        limits::Table::ReadPermissions
            .limit()
            .check_added(groups.permission_count(), added)
            .map_err(Error::full)?;
        let (group, topic) = (group.clone(), topic.clone());
        info!(%group, %topic, readable, caller = %caller.address, "updating the read permission");
        admin.context.change(MetadataCommand::SetReadable { group, topic, readable }).await?;
    }
    Ok(GroupForbidden { readable: Some(groups.is_readable(&group, &topic)), group, topic })
}

/// Stops or resumes the deliveries of a topic to a group. Its consumers receive empty responses meanwhile.
pub(crate) async fn pause(
    admin: Arc<Admin>,
    caller: Caller,
    header: PauseConsumptionRequestHeader,
) -> Result<(), Error> {
    let (context, PauseConsumptionRequestHeader { group, topic, paused }) = (&admin.context, header);
    let groups = context.metadata.groups();
    if paused {
        context.topic(&topic)?;
        // A group that starts to read this broker later is paused too.
        context.group(&group).await?;
        let added = usize::from(!groups.has_permission_entry(&group, &topic));
        limits::Table::ReadPermissions
            .limit()
            .check_added(groups.permission_count(), added)
            .map_err(Error::full)?;
    } else if !groups.is_paused(&group, &topic) {
        return Ok(context.replication.permit().map(drop)?);
    }
    info!(%group, %topic, paused, caller = %caller.address, "pausing or resuming a consumer group");
    context.change(ClientChange::Pause { group, topic, is_paused: paused }.into()).await
}

/// Validates a group configuration and returns it with its attribute changes applied.
fn check(context: &Context, wanted: SubscriptionGroupConfig) -> Result<SubscriptionGroupConfig, Error> {
    wanted.group_name.check()?;
    let known = context.metadata.groups().get(&wanted.group_name);
    if known.is_none() {
        retry_names::check_new_group(context, &wanted.group_name)?;
    }
    let current = known.as_ref().map(|known| &known.attributes);
    let attributes =
        attributes::alter(&attributes::OF_GROUPS, current, &wanted.attributes).map_err(Error::System)?;
    let wanted = SubscriptionGroupConfig { attributes, ..wanted };
    let retry_queues =
        |config: &SubscriptionGroupConfig| usize::try_from(config.retry_queue_nums).unwrap_or(0);
    limits::RETRY_QUEUES.check_growth(known.as_deref().map_or(0, retry_queues), retry_queues(&wanted))?;
    check_config(limits::GROUP_CONFIG, known.as_deref(), &wanted)?;
    Ok(wanted)
}

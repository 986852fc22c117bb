//! Injects one fault: calls its implementation, under the locks that keep incompatible faults apart.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use super::context::{Context, LEADER_WAIT};
use super::faults::history::History;
use super::faults::{
    addresses, backlog, conditions, files, gray, limits, network, objects, operations, outages, pair,
    processes, stale,
};
use super::journal::Active;
use super::votes::DamageLock;
use crate::checker::sent::full_until;
use crate::model::plan::{Fault, Kind, Target};
use crate::workload::Controls;

pub(super) struct Injector {
    damaging: DamageLock,
    /// Held by a fault that urges replicas to delete segments. Taken before `damaging`.
    pressing: tokio::sync::Mutex<()>,
    /// Held while objects of the tier are missing or corrupt. A second fault would save a damaged object as
    /// the original.
    tampering: tokio::sync::Mutex<()>,
    history: History,
    controls: Arc<Controls>,
}

impl Injector {
    pub(super) fn new(controls: Arc<Controls>) -> Self {
        let (damaging, pressing, tampering, history) = Default::default();
        Self { damaging, pressing, tampering, history, controls }
    }

    /// Returns whether the fault took effect.
    pub(super) async fn attempt(&self, context: &Context, fault: Fault) -> bool {
        let needs_relief = fault.kind.urges_deletion() && !context.is_pair();
        let _pressing = if needs_relief { Some(self.wait_for_relief(context).await) } else { None };
        let mut random = fastrand::Rng::with_seed(fault.seed);
        let leader = context.cluster.group.leader(LEADER_WAIT).await.ok();
        let mut active = Active { start: context.histories.now(), ..Active::default() };
        let done = if context.cluster.options.gray {
            self.dispatch_gray(context, fault, leader, &mut random, &mut active).await
        } else {
            self.dispatch(context, fault, leader, &mut random, &mut active).await
        };
        if context.is_pair() && !active.hit_leader {
            active.impaired.clear();
        }
        context.journal.end(fault, active, done.as_ref().err().map(|error| format!("{error:#}")));
        done.is_ok()
    }

    /// Waits until earlier pressure to delete has worn off, and keeps further pressure away while the guard
    /// is held. Separate faults on two replicas would otherwise add up to a majority, which excuses deletions.
    async fn wait_for_relief(&self, context: &Context) -> tokio::sync::MutexGuard<'_, ()> {
        let pressing = self.pressing.lock().await;
        if let Some(until) = full_until(&context.journal.windows(), 1) {
            sleep(until.saturating_sub(context.histories.now())).await;
        }
        pressing
    }

    async fn dispatch_gray(
        &self,
        context: &Context,
        fault: Fault,
        leader: Option<usize>,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let leader = leader.context("the group has no leader")?;
        let (kind, lasts) = (fault.kind, Duration::from_millis(fault.for_ms));
        let inject = async |active: &mut Active| match kind {
            Kind::NoDnsKill | Kind::NoDnsTransfer | Kind::StaleDnsKill | Kind::StaleDnsTransfer => {
                addresses::break_dns(context, kind, leader, lasts, random, active).await
            }
            Kind::SwappedAddresses => addresses::swap_addresses(context, lasts, active).await,
            Kind::StalledConsumers => {
                gray::stall_consumers(context, &self.controls.pulls_large, leader, lasts, active).await
            }
            Kind::SlowLeader | Kind::SlowGroup => {
                gray::slow_down(context, fault, leader, random, active).await
            }
            _ => self.dispatch(context, fault, Some(leader), random, active).await,
        };
        gray::under_load(context, fault, leader, active, inject).await
    }

    async fn dispatch(
        &self,
        context: &Context,
        fault: Fault,
        leader: Option<usize>,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let lasts = Duration::from_millis(fault.for_ms);
        match fault.kind {
            kind if kind.is_condition() => {
                conditions::impose(context, &self.controls, fault, leader, random, active).await
            }
            kind if kind.is_of_history() => self.history.extend(context, fault, random, active).await,
            Kind::NamesrvKill => processes::kill_namesrv(context, lasts, random, active).await,
            Kind::GatewayKill => processes::kill_gateways(context, lasts, active).await,
            Kind::ApplicationOutage => {
                outages::application_outage(context, &self.controls, lasts, active).await
            }
            Kind::Transfer => operations::transfer(context, leader, random, active).await,
            Kind::Membership => operations::membership(context, lasts, active).await,
            Kind::RollingRestart => operations::rolling_restart(context, active).await,
            Kind::Segments => operations::segments(context, active).await,
            Kind::RetentionDisk | Kind::RetentionClock | Kind::CorruptRecord | Kind::CorruptQueue => {
                let _damaging = self.damaging.acquire(&context.cluster).await?;
                backlog::hit_backlog(context, fault, random, active).await
            }
            Kind::ObjectMissing | Kind::ObjectCorrupt => {
                let _tampering = self.tampering.lock().await;
                objects::hit_objects(context, fault, random, active).await
            }
            Kind::StaleStore | Kind::OldImage => {
                let _damaging = self.damaging.acquire(&context.cluster).await?;
                stale::stale_store(context, fault.kind, lasts, random, active).await
            }
            Kind::Promote => pair::promote(context, fault.kind, lasts, false, random, active).await,
            Kind::Wipe if context.is_pair() && fault.target == Target::Leader => {
                pair::promote(context, fault.kind, lasts, true, random, active).await
            }
            Kind::Wipe if context.is_pair() => pair::wipe_slave(context, lasts, active).await,
            Kind::Halves
            | Kind::LeaderMinority
            | Kind::LeaderMajority
            | Kind::Ring
            | Kind::Bridge
            | Kind::OneWayIn
            | Kind::OneWayOut
            | Kind::FromClients
            | Kind::RefuseClients
            | Kind::FromNamesrvs
            | Kind::FromOutside
            | Kind::Refuse
            | Kind::DropResponse
            | Kind::Loss
            | Kind::Delay
            | Kind::Duplicate
            | Kind::Reorder
            | Kind::SlowLink
            | Kind::BucketDown
            | Kind::BucketSlow
            | Kind::BucketLostResponse
            | Kind::LightLoss => network::cut(context, fault, leader, random, active).await,
            Kind::FlipBit | Kind::Truncate | Kind::ZeroPage | Kind::DeleteIndex | Kind::Wipe => {
                let _damaging = self.damaging.acquire(&context.cluster).await?;
                let taken = context.choose(fault.target, leader, random)?;
                context.journal.begin_on(fault.kind, &taken, leader, active);
                files::damage(context, fault.kind, taken.nodes[0], random, active).await
            }
            _ => {
                if fault.kind.needs_groups() {
                    context.cluster.group.seal_segments().await?;
                }
                let taken = context.choose(fault.target, leader, random)?;
                context.journal.begin_on(fault.kind, &taken, leader, active);
                hit(context, fault.kind, &taken.nodes, lasts, random, active).await
            }
        }
    }
}

/// Injects a fault into reserved replicas.
async fn hit(
    context: &Context,
    kind: Kind,
    nodes: &[usize],
    lasts: Duration,
    random: &mut fastrand::Rng,
    active: &mut Active,
) -> Result<()> {
    match kind {
        Kind::Kill => processes::kill(context, nodes, lasts).await,
        Kind::Stop => processes::stop(context, nodes, lasts).await,
        Kind::Pause => processes::pause(context, nodes, lasts).await,
        Kind::Power => files::power(context, nodes, lasts).await,
        Kind::IoError => files::io_error(context, nodes, lasts).await,
        Kind::SyncError => limits::sync_error(context, nodes, lasts).await,
        Kind::DiskFull => files::disk_full(context, nodes, lasts).await,
        Kind::ForeignFile => outages::foreign_file(context, nodes, lasts, active).await,
        Kind::ClockRestart => outages::clock_restart(context, nodes, lasts, active).await,
        Kind::HungDisk => files::hung_disk(context, nodes, lasts).await,
        Kind::SlowDisk => limits::slow_disk(context, nodes, lasts).await,
        Kind::Memory => limits::memory(context, nodes, lasts).await,
        Kind::Files | Kind::IdleConnections | Kind::NoFiles => {
            limits::open_files(context, kind, nodes, lasts).await
        }
        Kind::Cpu => limits::cpu(context, nodes, 10, lasts).await,
        Kind::ClockJump | Kind::ClockSkew | Kind::ClockStrobe => {
            limits::clock(context, kind, nodes, lasts, random, active).await
        }
        _ => unreachable!("{kind:?} is handled by dispatch"),
    }
}

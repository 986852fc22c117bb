//! The metrics of the tier.

use quorate_base::metrics::{Labels, Metric, Page};
use quorate_remote::tier::{Operation, Request};

use super::{checks, uploads};
use crate::context::Context;

const BYTES: Metric = Metric::gauge("rocketmq_tier_bytes", "Size of the messages in the tier");
const PENDING: Metric = Metric::gauge(
    "rocketmq_tier_pending_bytes",
    "Size of the full segments that are not in the tier yet and cannot be deleted",
);
const GAPS: Metric = Metric::counter(
    "rocketmq_tier_gaps_total",
    "Times that the leader found segments deleted before their upload",
);
const DAMAGED: Metric =
    Metric::gauge("rocketmq_tier_damaged_segments", "Tiered segments with a missing or corrupt object");
const REQUESTS: Metric =
    Metric::counter("rocketmq_tier_requests_total", "Requests to the bucket of the tier");
const FAILURES: Metric = Metric::counter(
    "rocketmq_tier_failures_total",
    "Failed uploads, reads, checks and expiry rounds of the tier",
);
const FETCHED: Metric =
    Metric::counter("rocketmq_tier_fetched_bytes_total", "Bytes downloaded from the tier");
const UPLOADED: Metric = Metric::counter("rocketmq_tier_uploaded_bytes_total", "Bytes uploaded to the tier");

pub(crate) fn add(context: &Context, page: &mut Page, replica: &Labels) {
    let Some(status) = uploads::status(context) else { return };
    page.sample(&BYTES, replica, status.bytes);
    page.sample(&PENDING, replica, status.pending_bytes);
    page.sample(&GAPS, replica, status.gaps);
    page.sample(&DAMAGED, replica, checks::damage(context).map_or(0, |damage| damage.segments));
    let Some(tier) = &context.tier else { return };
    for (request, name) in Request::ALL {
        page.sample(&REQUESTS, &replica.and("operation", name), tier.objects.requests(request));
    }
    for (operation, name) in Operation::ALL {
        page.sample(&FAILURES, &replica.and("operation", name), tier.failures(operation));
    }
    page.sample(&FETCHED, replica, tier.objects.fetched_bytes());
    page.sample(&UPLOADED, replica, tier.objects.uploaded_bytes());
}

//! The name server's metrics and health probes, on `httpPort`.

use hyper::StatusCode;
use quorate_base::metrics::{BUILD_INFO, CERTIFICATE_EXPIRY, CONTENT_TYPE, Labels, Metric, Page};
use quorate_protocol::http::{HttpResponse, PLAIN, respond};

use super::Namesrv;
use super::routes::MASTER_ID;

const BROKERS: Metric = Metric::gauge("rocketmq_namesrv_brokers", "Registered brokers of a broker group");
const MASTER_AVAILABLE: Metric = Metric::gauge(
    "rocketmq_namesrv_master_available",
    "1 if a broker group has a registered master or leader",
);
const TOPICS: Metric = Metric::gauge("rocketmq_namesrv_topics", "Topics that have a route");
const ROUTES: Metric =
    Metric::gauge("rocketmq_namesrv_routes", "Routes, counting each topic once per broker group");

const SAMPLES_MAX: usize = 50_000;

/// Responds to an HTTP request. Readiness ignores the brokers, because they can register only with a name server that receives traffic.
pub(super) fn page(namesrv: &Namesrv, path: &str) -> HttpResponse {
    let (status, text) = match path {
        "/metrics" => return respond(StatusCode::OK, CONTENT_TYPE, metrics(namesrv)),
        "/readyz" if namesrv.is_waiting_for_brokers() => (
            StatusCode::SERVICE_UNAVAILABLE,
            "route requests are rejected until waitSecondsForService has passed\n",
        ),
        "/readyz" | "/livez" => (StatusCode::OK, "ok\n"),
        _ => (StatusCode::NOT_FOUND, "not found; available paths: /metrics, /livez, /readyz\n"),
    };
    respond(status, PLAIN, text.into())
}

fn metrics(namesrv: &Namesrv) -> String {
    let (mut page, labels) = (Page::new(SAMPLES_MAX), Labels::default().and("node_type", "namesrv"));
    page.sample(&BUILD_INFO, &labels.and("version", env!("CARGO_PKG_VERSION")), 1);
    for validity in quorate_protocol::tls::validities() {
        page.sample(&CERTIFICATE_EXPIRY, &labels.and("file", &validity.file), validity.not_after_ms / 1000);
    }
    let (clusters, (topics, routes)) = {
        let table = namesrv.routes();
        (table.cluster_info(), table.topic_and_route_counts())
    };
    page.sample(&TOPICS, &labels, topics);
    page.sample(&ROUTES, &labels, routes);
    for (name, group) in &clusters.broker_addr_table {
        let labels = labels.and("cluster", &group.cluster).and("broker_name", name);
        let brokers = &group.broker_addrs;
        page.sample(&BROKERS, &labels, brokers.len());
        page.sample(&MASTER_AVAILABLE, &labels, u8::from(brokers.contains_key(&MASTER_ID)));
    }
    namesrv.requests.collect(&labels, &mut page);
    namesrv.access.audit.collect(&labels, &mut page);
    page.finish(&labels)
}

//! The page of a run.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quorate_base::timeline::{STYLE, escape};

use super::outcome::{Outcome, Verdict};
use crate::model::spec::LOG_HISTORIES;

/// Returns the page; `svg` is its picture.
pub(super) fn page(outcome: &Outcome, svg: &str) -> String {
    let mut text = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>{0} seed {1}</title><style>{STYLE}</style>\n\
         <h1>{0}: <span class=\"{2}\">{2}</span></h1>\n",
        escape(&outcome.name),
        outcome.spec.seed,
        outcome.verdict.name()
    );
    let _ = writeln!(
        text,
        "<p>Seed <code>{}</code>, {} nodes, {} acknowledged operations, {} faults that took effect, {} leader changes, \
         commit {}. To repeat the fault plan: <code>jepsen/run replay {}</code></p>",
        outcome.spec.seed,
        outcome.spec.nodes,
        outcome.acknowledged,
        outcome.faults,
        outcome.leader_changes,
        escape(&outcome.program),
        escape(&outcome.folder)
    );
    if outcome.verdict == Verdict::Unknown {
        let _ = writeln!(text, "<h2>Not covered</h2><ul>");
        for reason in &outcome.not_covered {
            let _ = writeln!(text, "<li>{}</li>", escape(reason));
        }
        text.push_str("</ul>\n");
    }
    text.push_str("<h2>Anomalies</h2>\n");
    if outcome.findings.0.is_empty() {
        text.push_str("<p>None.</p>\n");
    }
    for (anomaly, finding) in &outcome.findings.0 {
        let _ = writeln!(text, "<h3 class=\"fail\">{anomaly}: {}</h3><ul>", finding.count);
        for example in &finding.examples {
            let _ = writeln!(text, "<li><code>{}</code></li>", escape(example));
        }
        text.push_str("</ul>\n");
    }
    text.push_str(svg);
    text.push_str("<h2>Operation counts</h2><table><tr><th>workload</th><th>counts</th></tr>\n");
    for (workload, counts) in &outcome.counts {
        let _ = writeln!(text, "<tr><td>{workload}</td><td>{}</td></tr>", escape(&counts.to_string()));
    }
    let (title, times) = match outcome.spec.is_gray() {
        true => ("Longest gap of the liveness client", &outcome.gaps),
        false => ("Time to the first acknowledgement after a leader or group fault", &outcome.recoveries),
    };
    let _ = writeln!(text, "</table>\n<h2>{title}</h2>");
    let mut by_kind: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for (kind, seconds) in times {
        by_kind.entry(kind.name()).or_default().push(*seconds);
    }
    text.push_str("<table><tr><th>fault</th><th>samples</th><th>median</th><th>max</th></tr>\n");
    for (kind, mut seconds) in by_kind {
        seconds.sort_by(f64::total_cmp);
        let (median, worst) = (seconds[seconds.len() / 2], seconds[seconds.len() - 1]);
        let _ = writeln!(
            text,
            "<tr><td>{kind}</td><td>{}</td><td>{median:.2} s</td><td>{worst:.2} s</td></tr>",
            seconds.len()
        );
    }
    text.push_str(
        "</table>\n<h2>Faults</h2><table><tr><th>start (s)</th><th>end (s)</th><th>fault</th><th>details</th>\
                   <th>took effect</th></tr>\n",
    );
    for window in &outcome.windows {
        let _ = writeln!(
            text,
            "<tr><td>{:.1}</td><td>{:.1}</td><td>{}</td><td>{}</td><td>{}</td></tr>",
            window.start,
            window.stop,
            window.fault.kind.name(),
            escape(&window.text),
            escape(window.ineffective.as_deref().unwrap_or("yes"))
        );
    }
    text.push_str("</table>\n<p>Histories in EDN: ");
    let names = outcome.spec.workloads.iter().map(|workload| workload.name());
    for name in names.chain(LOG_HISTORIES.into_iter().skip(1).filter(|_| outcome.spec.has_three_groups())) {
        let _ = write!(text, "<a href=\"history-{name}.edn\">{name}</a> ");
    }
    text.push_str("; <a href=\"resources.csv\">resources</a>");
    text.push_str(", <a href=\"plan.json\">plan</a>, <a href=\"logs\">logs</a>, <a href=\"timeline.svg\">timeline</a></p></html>\n");
    text
}

//! The output of `migrate`.

use anyhow::Result;
use indicatif::HumanBytes;
use quorate_base::model::migration::{MemberSettings, Phase};
use quorate_protocol::remoting::body::MigrationStatus;

use crate::ops::migration::report::{Report, Size};
use crate::program::Output;

pub(super) fn status(status: &MigrationStatus, out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[28, 16];
    let MigrationStatus { phase, copied_bytes, total_bytes, messages, .. } = status;
    let lines = [
        ("phase", Some(phase.to_string())),
        ("source", Some(status.source.clone())),
        ("members", Some(status.members.join(", "))),
        (
            "copied",
            (*total_bytes > 0).then(|| format!("{copied_bytes} of {total_bytes} bytes, {messages} messages")),
        ),
        (
            "route wait",
            status.route_wait_ms.filter(|_| phase.is_relaying()).map(|ms| format!("{} s", ms.div_ceil(1000))),
        ),
        ("route lost", status.route_lost.clone().filter(|_| phase.is_relaying())),
        (
            "adopted",
            Some(
                Vec::from_iter(status.adopted.iter().map(|(key, value)| format!("{key}={value}"))).join(", "),
            ),
        ),
        (
            "late sends",
            (status.late_sends > 0).then(|| format!("{} copied after the cut", status.late_sends)),
        ),
        ("pause", status.pause_ms.map(|ms| format!("{ms} ms"))),
        ("trouble", status.trouble.clone()),
        ("failure", status.failure.clone()),
    ];
    for (key, value) in lines {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            out.line(format_args!("{key}: {value}"))?;
        }
    }
    if let Some(comparison) = &status.comparison {
        out.titles(WIDTHS, "#Compared|#Source|#Raft Group")?;
        for row in &comparison.rows {
            out.row(WIDTHS, &[&row.subject, &row.source, &row.target])?;
        }
        for difference in &comparison.differences {
            out.line(format_args!("differs: {difference}"))?;
        }
        for note in &comparison.notes {
            out.line(format_args!("note: {note}"))?;
        }
    }
    match (phase, status.running_sources.as_deref()) {
        (Phase::Done, Some(running @ [_, ..])) => {
            out.line(format_args!(
                "The group serves. Stop the source, slaves first: {}.",
                running.join(", ")
            ))?;
        }
        (Phase::Aborted, _) => {
            out.line("The source serves. Stop the group when clients have refreshed their routes (30 s).")?
        }
        _ => {}
    }
    out.json(status)
}

pub(super) fn original_settings(members: &MemberSettings, out: &mut Output<'_>) -> Result<()> {
    for (address, settings) in members {
        out.line(format_args!(
            "Before the configuration file of {address} is used again, restore these values in it:"
        ))?;
        for (key, value) in settings {
            out.line(format_args!("  {key}={value}"))?;
        }
    }
    Ok(())
}

pub(super) fn report(report: &Report, out: &mut Output<'_>) -> Result<()> {
    let Report { group, master, kind, .. } = report;
    let verdict = match report.blockers.len() {
        0 if report.is_migrated => "needs no migration".into(),
        0 => "can be migrated".into(),
        1 => "1 blocker".into(),
        count => format!("{count} blockers"),
    };
    out.line(format_args!("{group}: {verdict}"))?;
    if !kind.is_empty() {
        out.line(format_args!("  source: {master}, {kind}"))?;
    }
    if let Some(Size { log_bytes, topics, consumer_groups, offsets, bytes_per_second, expected_seconds }) =
        report.size
    {
        let (log, rate) = (HumanBytes(log_bytes), HumanBytes(bytes_per_second));
        out.line(format_args!(
            "  size: {log} of log, {topics} topics, {consumer_groups} consumer groups, {offsets} offsets"
        ))?;
        out.line(format_args!(
            "  duration: about {} min, if the copy reaches {rate}/s",
            expected_seconds.div_ceil(60)
        ))?;
    }
    for (label, texts) in
        [("blocker", &report.blockers), ("clients", &report.clients), ("note", &report.notes)]
    {
        texts.iter().try_for_each(|text| out.line(format_args!("  {label}: {text}")))?;
    }
    for (title, settings) in [
        ("settings for the new replicas", &report.settings),
        ("settings that migrate adopts", &report.adopted),
    ] {
        if !settings.is_empty() {
            out.line(format_args!("  {title}:"))?;
        }
        settings.iter().try_for_each(|(key, value)| out.line(format_args!("    {key}={value}")))?;
    }
    out.json(report)
}

//! Finds servers that let strangers do more than the rest of the cluster does.

use quorate_client::request;
use quorate_config::{parse_network, split_list};

use crate::client::Session;
use crate::ops::health::finding::Finding;
use crate::ops::health::finding::Severity::{Error, Warning};
use crate::ops::health::survey::{BrokerGroup, Member};

pub(super) const SECURITY: &str = "security";

const SECURE: &str = "docs/operate/security.md has the procedure.";

fn enforces(member: &Member) -> bool {
    (member.has_setting("authenticationEnabled", "true") || member.has_setting("aclEnable", "true"))
        && !member.has_setting("authAuditOnly", "true")
}

/// Reports each problem once per group.
pub(super) fn of_group(group: &BrokerGroup) -> Vec<Finding> {
    let any = |applies: fn(&Member) -> bool| group.members.iter().any(applies);
    let checks = [
        (
            any(|it| it.has_setting("authAuditOnly", "true")),
            "authAuditOnly=true, so clients without valid credentials are still served",
            "Enforce authentication when the audit log shows no new would_deny.",
        ),
        (
            any(|it| {
                it.has_setting("authenticationEnabled", "true")
                    && it.has_setting("authorizationEnabled", "false")
            }),
            "authorizationEnabled=false, so every user may read, delete and reconfigure everything",
            "Give the users their ACLs, and set authorizationEnabled=true.",
        ),
        (
            any(|it| !enforces(it) && it.config.get("trustedAddresses").is_some_and(|list| trusts_all(list))),
            "trustedAddresses lists every address, so anyone can export the log, delete topics and remove members",
            "List only the administrators' hosts, or enable authentication.",
        ),
    ];
    let found = checks.into_iter().filter(|(applies, ..)| *applies);
    found.map(|(_, problem, remedy)| Warning.finding(SECURITY, &group.name, problem, remedy)).collect()
}

pub(super) async fn of_name_servers(session: &Session, groups: &[BrokerGroup]) -> Vec<Finding> {
    let secured = groups.iter().find(|group| group.members.iter().any(enforces));
    let servers = session.name_servers().unwrap_or_default();
    let queries =
        servers.iter().map(async |server| (server, session.ask(server, request::get_namesrv_config()).await));
    let mut findings = Vec::new();
    // The survey reports a name server that does not respond.
    for (server, settings) in futures_util::future::join_all(queries).await {
        let Ok(settings) = settings else { continue };
        let subject = format!("name server {server}");
        if settings.get("authenticationEnabled") == Some("true")
            && settings.get("authAuditOnly") != Some("true")
        {
            continue;
        }
        if let Some(group) = secured {
            let problem = format!(
                "{} requires authentication, but this name server does not, so its routes can be redirected",
                group.name
            );
            let remedy = format!("Use Quorate's name server, with authenticationEnabled=true; {SECURE}");
            findings.push(Error.finding(SECURITY, subject, problem, remedy));
        } else if settings.get("authenticationEnabled").is_none()
            && groups.iter().any(|it| it.replicas().next().is_some())
        {
            let problem =
                "it is not Quorate's, so anyone can change the routes, and the cluster cannot be secured";
            let remedy = "Replace it; see \"Replace the name servers\" in docs/operate/migration.md.";
            findings.push(Warning.finding(SECURITY, subject, problem, remedy));
        } else if settings.get("trustedAddresses").is_some_and(trusts_all) {
            let problem = "trustedAddresses lists every address, so anyone can change the routes";
            findings.push(Warning.finding(
                SECURITY,
                subject,
                problem,
                "List only the cluster's and the administrators' hosts.",
            ));
        }
    }
    findings
}

fn trusts_all(list: &str) -> bool {
    split_list(list).filter_map(parse_network).any(|network| network.prefix_len() == 0)
}

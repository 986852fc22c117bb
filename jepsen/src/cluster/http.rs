//! HTTP requests to the S3 server and the metrics exporter.

use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use tokio::io::AsyncWriteExt as _;

use crate::host::net::{HostId, Net};

/// Sends an HTTP request from a host. Returns the body of a successful response.
pub(super) async fn curl(
    net: &Net,
    host: HostId,
    arguments: &[&str],
    body: Option<&[u8]>,
) -> Result<Vec<u8>> {
    let mut command = tokio::process::Command::from(net.command(host, "curl"));
    command.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "5"]);
    command.args(arguments).args(body.map(|_| ["--data-binary", "@-"]).into_iter().flatten());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().context("curl has no stdin pipe")?.write_all(body.unwrap_or_default()).await?;
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(output.stdout)
}

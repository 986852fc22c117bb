//! The bundle of the gateways. All application hosts get the same one, because each gateway listens on loopback.

use std::path::Path;

use anyhow::Result;

use super::security::Issuer;
use super::{lacks, link_directory, root_of, write_new};
use crate::ops::secrets::credentials;

/// Leaves 9876 for a name server on the same host. The gRPC port is the next one.
pub(crate) const GATEWAY_PORT: u16 = 6876;

/// Writes the missing files of `gateway` beside the administrator's bundle `secrets`.
///
/// Call it before [`super::write_host`], whose brokers then create the gateway's user.
pub(crate) fn write_gateway(secrets: &Path, name_servers: &str) -> Result<()> {
    let (issuer, user) = (Issuer::open(secrets)?, credentials(secrets, "gateway")?);
    let bundle = root_of(secrets)?.join("gateway");
    link_directory(&secrets.join("gateway"), Path::new("../gateway"))?;
    if lacks(&bundle, &["ca.pem", "server.pem", "server.key"]) {
        issuer.write_gateway(false)?;
    }
    let (name, password) = (&user.access_key, user.secret_key.expose());
    let credentials = format!(
        "\
# The gateway's own user. It may only read the cluster's status; clients sign their requests themselves.
accessKey: {name}
secretKey: {password}

# Encrypt all traffic to the cluster, also that of clients without TLS, and verify the servers.
tls.enable: true
tls.client.trustCertPath: ca.pem

# For clients with TLS. The certificate lists only localhost and the loopback addresses.
tls.server.certPath: server.pem
tls.server.keyPath: server.key
"
    );
    write_new(&bundle.join("gateway.yml"), credentials)?;
    let environment = format!(
        "\
# /etc/default/quorate-gateway, the environment of quorate-gateway.service. See quorate-gateway(1).

# All name servers of the cluster.
NAMESRV_ADDR=\"{name_servers}\"

# Applications use --listen as their name server, and the next port for gRPC.
OPTIONS=\"--listen 127.0.0.1:{GATEWAY_PORT}\"

# The gateway's own user and its TLS settings.
QUORATE_CREDENTIALS_FILE=/etc/quorate/gateway/gateway.yml
"
    );
    write_new(&bundle.join("quorate-gateway"), environment)
}

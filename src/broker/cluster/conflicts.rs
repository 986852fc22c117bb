//! Refuses a start that would take another broker's place. Name servers know one broker by an address, and one master by a `brokerName`: two
//! that claim the same push each other out of the routes, and two masters both take messages that the other one lacks.
//!
//! That comes from a copied configuration, or from an old master that is started again after its slave was promoted. RocketMQ's brokers do
//! not look.

use std::net::SocketAddr;
use std::time::Duration;

use super::name_servers;
use super::slave::value_of;
use crate::broker::server::start::StartError;
use crate::config::{BrokerConfig, BrokerRole, is_own_address};
use crate::remoting::body::ClusterInfo;
use crate::remoting::{Client, ClientConfig, Command, RequestCode};

/// Who does not answer by then is not there.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The `brokerId` of masters.
const MASTER_ID: i64 = 0;

/// Looks whether somebody else has the place of a broker that is to be reached at `address`. To be called before it listens there.
pub(crate) async fn check(config: &BrokerConfig, address: SocketAddr) -> Result<(), StartError> {
    let client = Client::new(ClientConfig::default());
    // Whoever listens at this machine's own shows when this one tries to.
    if !is_own_address(address.ip())
        && ask(&client, &address.to_string(), RequestCode::GetBrokerRuntimeInfo).await.is_some()
    {
        return Err(StartError::AddressTaken(address));
    }
    check_master(config, address).await
}

/// Looks whether there is another master of this one's name.
pub(crate) async fn check_master(config: &BrokerConfig, address: SocketAddr) -> Result<(), StartError> {
    // Terms tell who leads a Raft group.
    if config.enable_dleger_commit_log || config.broker_role == BrokerRole::Slave {
        return Ok(());
    }
    let client = Client::new(ClientConfig::default());
    let mut asked = tokio::task::JoinSet::new();
    for server in name_servers::addresses(config) {
        let (client, name) = (client.clone(), config.broker_name.clone());
        asked.spawn(async move { master_of(&client, &server, &name).await });
    }
    while let Some(found) = asked.join_next().await {
        if let Some(master) = found.ok().flatten().filter(|master| *master != address.to_string())
            && is_master(&client, &master, &config.broker_name).await
        {
            return Err(StartError::MasterThere { name: config.broker_name.clone(), address: master });
        }
    }
    Ok(())
}

async fn ask(client: &Client, address: &str, code: RequestCode) -> Option<Command> {
    client.call(address, Command::request(code), ANSWER_WITHIN).await.ok()
}

/// Returns whom a name server knows as the master.
async fn master_of(client: &Client, server: &str, broker_name: &str) -> Option<String> {
    let answer = ask(client, server, RequestCode::GetBrokerClusterInfo).await?;
    let mut known: ClusterInfo = answer.json().ok()?;
    known.broker_addr_table.remove(broker_name)?.broker_addrs.remove(&MASTER_ID)
}

/// Returns whether a broker is there that says it is the master: name servers remember those that died for a while.
async fn is_master(client: &Client, address: &str, broker_name: &str) -> bool {
    let Some(answer) = ask(client, address, RequestCode::GetBrokerConfig).await else { return false };
    let settings = answer.body.to_bytes();
    let settings = String::from_utf8_lossy(&settings);
    value_of(&settings, "brokerName") == Some(broker_name)
        && value_of(&settings, "brokerRole").is_some_and(|role| role != "SLAVE")
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use super::*;
    use crate::remoting::{Answer, Connection, ResponseCode, Server, ServerConfig, Service};

    struct Other;

    impl Service for Other {
        async fn call(&self, _: &Connection, _: Command) -> Answer {
            // Whatever it says: it may ask for a password.
            Answer::Now(Command::response(ResponseCode::NoPermission))
        }

        fn closed(&self, _: &Connection) {}
    }

    #[tokio::test]
    async fn an_address_that_somebody_else_answers_at_is_not_taken() {
        // No interface has it, but packets come here.
        let server = Server::bind("127.0.0.2:0", ServerConfig::default()).await.unwrap();
        let address = server.local_addr();
        let serving = tokio::spawn(server.serve(Arc::new(Other), pending::<()>()));
        let config = BrokerConfig::default();
        let refused = check(&config, address).await.unwrap_err().to_string();
        assert!(refused.contains(&address.to_string()) && refused.contains("brokerIP1"), "{refused}");
        serving.abort();
        let _ = serving.await;
        check(&config, address).await.unwrap();
    }
}

//! Reads and writes the Secrets with the node passwords. The API server deletes them together with their Node.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use tokio::sync::Semaphore;

use super::name_claim::Password;
use skiff_base::service::Scope;
use skiff_client::{Client, DeleteOptions};
use skiff_object::kind::SECRET;
use skiff_object::tree::json;
use skiff_object::{ObjectRef, Reason, Status, Timestamp, TreePath};
use skiff_security::node_password::{self, NAMESPACE};
use skiff_security::same_secret;
use skiff_store::{State, Store};

/// How long a password reserves a name for which no Node exists. A machine registers within seconds.
const RESERVATION_SECS: i64 = 600;
/// How long a request waits for its turn at scrypt. Agents try again.
const SCRYPT_WAIT_MAX: Duration = Duration::from_secs(5);

/// One run at a time: each takes 32 MiB, and every holder of a token can cause one.
static SCRYPT: Semaphore = Semaphore::const_new(1);

/// The password Secrets of one node name, as of one state of the store.
pub(crate) struct StoredPassword {
    node: String,
    secrets: Vec<ObjectRef>,
}

impl StoredPassword {
    pub fn of(state: &State, node: &str) -> Self {
        let names = node_password::secret_names(node);
        let secrets = names.iter().filter_map(|name| state.get(&SECRET.key(NAMESPACE, name))).cloned().collect();
        Self { node: node.to_owned(), secrets }
    }

    pub fn is_of_k3s(&self) -> bool {
        self.secrets.first().is_some_and(|secret| secret.key().name() != node_password::secret_name(&self.node))
    }

    pub async fn compare(&self, offered: &str, now: Timestamp) -> Result<Password, Status> {
        let Some(secret) = self.secrets.first() else { return Ok(Password::NotStored) };

        // A damaged hash becomes an empty one, which matches no password.
        let hash = BASE64.decode(secret.tree().text("data.hash")).unwrap_or_default();
        let matches = match self.is_of_k3s() {
            true => matches_k3s(String::from_utf8_lossy(&hash).into_owned(), offered.to_owned()).await?,
            false => same_secret(&hash, node_password::hash(&self.node, offered).as_bytes()),
        };

        let created = secret.meta().creation_timestamp;
        Ok(match created {
            _ if matches => Password::Matches,
            Some(created) if now.as_secs() - created.as_secs() > RESERVATION_SECS => Password::DiffersFromOld,
            _ => Password::Differs,
        })
    }

    /// Fails with a conflict if another machine has stored its password in the meantime.
    pub async fn replace(&self, client: &Client, password: &str) -> Result<(), Status> {
        // The Secret is immutable. One of k3s can stay: it no longer counts.
        if !self.is_of_k3s() {
            self.delete(client).await?;
        }

        let secret = json!({
            "type": "skiff.io/node-password", "immutable": true,
            "metadata": {"name": node_password::secret_name(&self.node), "namespace": NAMESPACE},
            "data": {"hash": BASE64.encode(node_password::hash(&self.node, password))},
        });
        client.create(&SECRET, secret).await.map(drop)
    }

    async fn delete(&self, client: &Client) -> Result<(), Status> {
        for secret in &self.secrets {
            match client.delete(&SECRET, secret.key(), &DeleteOptions::of_uid(secret.meta().uid())).await {
                Err(status) if !status.is(Reason::NotFound) => return Err(status),
                _ => (),
            }
        }
        Ok(())
    }
}

async fn matches_k3s(hash: String, password: String) -> Result<bool, Status> {
    let Ok(Ok(turn)) = tokio::time::timeout(SCRYPT_WAIT_MAX, SCRYPT.acquire()).await else {
        return Err(Status::new(Reason::TooManyRequests, "too many node passwords of k3s are being verified"));
    };

    // The work goes on if the client disconnects, so it holds the permit.
    let verify = move || {
        let _turn = turn;
        node_password::matches_k3s(&hash, &password)
    };
    Ok(Scope::blocking(verify).await)
}

/// Revokes the password of an agent that had the name of this server's node before.
pub fn revoke_for_server(scope: &Scope, store: Store, client: Client, node: String) {
    scope.supervise("node password", move || {
        let stored = StoredPassword::of(&store.state(), &node);
        let client = client.clone();
        async move {
            stored.delete(&client).await?;
            std::future::pending::<Result<(), Status>>().await
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_apiserver::testing::{World, world};

    /// A cluster in which the nodes `a` and `b` have the password `first`.
    async fn cluster() -> (World, Client) {
        let world = world().await;
        let client = crate::testing::client(&world);
        world.ok("POST /api/v1/namespaces", json!({"metadata": {"name": NAMESPACE}})).await;
        for node in ["a", "b"] {
            StoredPassword::of(&world.api.state(), node).replace(&client, "first").await.unwrap();
        }
        (world, client)
    }

    async fn compare(world: &World, node: &str, offered: &str) -> Password {
        StoredPassword::of(&world.api.state(), node).compare(offered, world.api.now()).await.unwrap()
    }

    #[tokio::test]
    async fn of_two_machines_that_replace_an_old_password_one_fails() {
        let (world, client) = cluster().await;
        assert_eq!(compare(&world, "a", "second").await, Password::Differs);
        world.clock.advance(Duration::from_secs(RESERVATION_SECS as u64 + 1));
        assert_eq!(compare(&world, "a", "second").await, Password::DiffersFromOld);

        let seen = StoredPassword::of(&world.api.state(), "a");
        seen.replace(&client, "second").await.unwrap();
        assert!(seen.replace(&client, "third").await.is_err());
        assert_eq!(compare(&world, "a", "second").await, Password::Matches);
    }

    #[tokio::test]
    async fn a_server_revokes_the_password_of_its_name() {
        let (world, client) = cluster().await;
        revoke_for_server(&world.api.scope, world.api.store.clone(), client, "a".into());

        let revoked = async {
            while compare(&world, "a", "first").await != Password::NotStored {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), revoked).await.unwrap();
        assert_eq!(compare(&world, "b", "first").await, Password::Matches);
    }
}

//! Decides whether a machine may have the node name that it asks for. Pure.

use skiff_object::{Reason, Status};

/// The token of a join request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token {
    /// Its holder could become a server and read everything.
    Server,
    /// The agent token or a bootstrap token.
    Agent,
    /// None that is valid: the node renews with its certificate alone.
    Missing,
}

/// How the offered password compares to the stored one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Password {
    Matches,
    Differs,
    /// It differs, and was stored so long ago that its machine would have registered a Node by now.
    DiffersFromOld,
    NotStored,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    Absent,
    /// Deleted, but held by a finalizer.
    Terminating,
    Worker,
    ControlPlane,
}

/// What a machine has proven, and what the cluster knows about the name.
#[derive(Clone, Copy, Debug)]
pub struct NameClaim {
    pub token: Token,
    /// The machine has a valid client certificate of the node with this name.
    pub has_certificate: bool,
    pub password: Password,
    pub node: NodeState,
    /// A server or witness of the cluster has this name.
    pub is_member: bool,
    /// That server runs the node with this name itself.
    pub member_has_node: bool,
}

/// What happens to the stored password when the claim is granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    KeepPassword,
    StorePassword,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Deleted,
    OfServer,
    OfOtherMachine,
    Unproven,
    /// Another process with the same proofs runs the node.
    Running,
}

impl NameClaim {
    pub fn decide(&self) -> Result<Grant, Refusal> {
        let is_registered = matches!(self.node, NodeState::Worker | NodeState::ControlPlane);

        // A server runs the node. The certificate of an agent that had the name before must not run its pods again.
        if self.member_has_node && self.node == NodeState::ControlPlane && self.password != Password::Matches {
            return Err(Refusal::OfServer);
        }

        // A deleted node can register again with its certificate, but that does not bring its password back.
        match (self.token, self.password) {
            (Token::Missing, Password::Matches) if is_registered => return Ok(Grant::KeepPassword),
            // A running agent gives up only if it hears that its name has another owner.
            (Token::Missing, Password::Differs | Password::DiffersFromOld) if is_registered => {
                return Err(Refusal::OfOtherMachine);
            }
            (Token::Missing, _) => return Err(Refusal::Deleted),
            (_, Password::Matches) => return Ok(Grant::KeepPassword),
            _ => (),
        }

        // A server's name gets no password, which would let a weaker token take it later.
        match self.token {
            // Boards from one image have one host name. Only an agent that has had the name before may go on with it.
            _ if self.member_has_node && !self.has_certificate => return Err(Refusal::OfServer),
            Token::Server if self.is_member => return Ok(Grant::KeepPassword),
            Token::Server if self.node == NodeState::ControlPlane => return Ok(Grant::StorePassword),
            _ if self.is_member => return Err(Refusal::OfServer),
            _ => (),
        }

        match (self.password, self.node) {
            (Password::NotStored | Password::DiffersFromOld, NodeState::Absent) => Ok(Grant::StorePassword),
            // The Node comes from another distribution, or has registered again after it was deleted.
            (Password::NotStored, _) if self.token == Token::Server || self.has_certificate => Ok(Grant::StorePassword),
            (Password::NotStored, _) => Err(Refusal::Unproven),
            _ => Err(Refusal::OfOtherMachine),
        }
    }
}

/// Whether a joining server may run the node with its name. An agent may become a server with its data directory.
pub fn decide_for_server(node: NodeState, password: Password) -> Result<(), Refusal> {
    match (node, password) {
        (NodeState::Worker, Password::Differs | Password::DiffersFromOld) => Err(Refusal::OfOtherMachine),
        _ => Ok(()),
    }
}

impl Refusal {
    pub fn status(self, name: &str) -> Status {
        let reason = if self == Self::Deleted { Reason::Unauthorized } else { Reason::Forbidden };
        let message = match self {
            Self::Deleted => {
                format!("the node {name:?} was deleted or replaced: it needs a valid --token to join again")
            }
            Self::OfServer => format!(
                "the node name {name:?} belongs to a server: choose another --node-name. If this machine was that \
                 server, first run `skiff member remove {name}` on another one"
            ),
            Self::Running => format!(
                "the node {name:?} is running already: if this machine is a clone of it, choose another --node-name"
            ),
            Self::OfOtherMachine => format!(
                "the node name {name:?} belongs to another machine: choose another --node-name, or free it with \
                 `kubectl delete node {name}`. If it is this machine's, its file agent/node-password is lost or damaged"
            ),
            Self::Unproven => format!(
                "the node {name:?} exists and has no password: join once with the server token, or free the name with \
                 `kubectl delete node {name}`"
            ),
        };
        Status::new(reason, message)
    }
}

#[cfg(test)]
mod tests {
    use super::Grant::{KeepPassword, StorePassword};
    use super::NodeState::{Absent, ControlPlane, Terminating, Worker};
    use super::Password::{Differs, DiffersFromOld, Matches, NotStored};
    use super::*;

    fn claim(token: Token, password: Password, node: NodeState) -> NameClaim {
        NameClaim {
            token,
            password,
            node,
            has_certificate: token == Token::Missing,
            is_member: false,
            member_has_node: false,
        }
    }

    #[test]
    fn a_token_takes_only_a_free_name() {
        for token in [Token::Agent, Token::Server] {
            assert_eq!(claim(token, NotStored, Absent).decide(), Ok(StorePassword));
            assert_eq!(claim(token, DiffersFromOld, Absent).decide(), Ok(StorePassword));
            assert_eq!(claim(token, Matches, Worker).decide(), Ok(KeepPassword));

            for (password, node) in
                [(Differs, Absent), (Differs, Worker), (DiffersFromOld, Worker), (Differs, Terminating)]
            {
                let taken = NameClaim { has_certificate: true, ..claim(token, password, node) };
                assert_eq!(taken.decide(), Err(Refusal::OfOtherMachine), "{taken:?}");
            }
        }
    }

    #[test]
    fn a_node_without_a_password_needs_its_certificate_or_the_server_token() {
        let agent = claim(Token::Agent, NotStored, Worker);
        assert_eq!(agent.decide(), Err(Refusal::Unproven));
        assert_eq!(NameClaim { has_certificate: true, ..agent }.decide(), Ok(StorePassword));
        assert_eq!(NameClaim { token: Token::Server, ..agent }.decide(), Ok(StorePassword));
    }

    #[test]
    fn only_the_server_token_takes_a_servers_name() {
        for (password, node) in [(NotStored, Absent), (NotStored, ControlPlane), (DiffersFromOld, Absent)] {
            let agent = NameClaim { is_member: true, has_certificate: true, ..claim(Token::Agent, password, node) };
            assert_eq!(agent.decide(), Err(Refusal::OfServer));
            assert_eq!(NameClaim { token: Token::Server, ..agent }.decide(), Ok(KeepPassword));
        }

        assert_eq!(claim(Token::Server, Differs, ControlPlane).decide(), Ok(StorePassword));
        assert_eq!(claim(Token::Agent, Differs, ControlPlane).decide(), Err(Refusal::OfOtherMachine));
    }

    #[test]
    fn no_token_takes_the_node_of_a_server() {
        let twin =
            NameClaim { is_member: true, member_has_node: true, ..claim(Token::Server, NotStored, ControlPlane) };
        assert_eq!(twin.decide(), Err(Refusal::OfServer));
        for token in [Token::Server, Token::Agent, Token::Missing] {
            assert_eq!(NameClaim { has_certificate: true, token, ..twin }.decide(), Err(Refusal::OfServer));
        }
        // The server has dropped --disable-agent, and refuses to take the node of this agent.
        assert_eq!(NameClaim { has_certificate: true, node: Worker, ..twin }.decide(), Ok(KeepPassword));
    }

    #[test]
    fn a_joining_server_takes_the_node_of_no_other_agent() {
        assert_eq!(decide_for_server(Worker, DiffersFromOld), Err(Refusal::OfOtherMachine));
        // The last is a server of k3s after a migration.
        for (node, password) in [(Worker, Matches), (Absent, Differs), (ControlPlane, Differs)] {
            assert_eq!(decide_for_server(node, password), Ok(()));
        }
    }

    #[test]
    fn an_agent_beside_a_witness_keeps_their_common_name() {
        assert_eq!(NameClaim { is_member: true, ..claim(Token::Agent, Matches, Worker) }.decide(), Ok(KeepPassword));
    }

    #[test]
    fn a_certificate_renews_only_while_node_and_password_exist() {
        assert_eq!(claim(Token::Missing, Matches, Worker).decide(), Ok(KeepPassword));
        for (password, node) in
            [(Matches, Absent), (Matches, Terminating), (NotStored, Absent), (NotStored, Worker), (Differs, Absent)]
        {
            assert_eq!(claim(Token::Missing, password, node).decide(), Err(Refusal::Deleted));
        }
        assert_eq!(claim(Token::Missing, Differs, Worker).decide(), Err(Refusal::OfOtherMachine));
    }
}

//! Changes of the voters and of the leader.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    ApiError, WAIT_MS_MAX,
    fields::{Fields, missing},
    schema::DurationMs,
};

/// The longest name or address, bytes.
const NAME_BYTES_MAX: usize = 255;
/// The default `wait_ms` of a change.
const WAIT_MS: u64 = 30_000;

// Only describes the request. The server reads a `VoterRequest`.
/// `POST /cluster/add`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AddVoterRequest {
    /// The new voter's name.
    pub node_id: String,
    /// The new voter's address for the other servers, as `host:port`.
    #[schemars(extend("examples" = ["127.0.0.1:1"]))]
    pub peer_addr: String,
    /// How long the call waits until the change is made. Default: 30 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = WAIT_MS_MAX))]
    pub wait_ms: Option<u64>,
}

// Only describes the request. The server reads a `VoterRequest`.
/// `POST /cluster/remove`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RemoveVoterRequest {
    /// The voter to remove.
    pub node_id: String,
    /// How long the call waits until the change is made. Default: 30 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = WAIT_MS_MAX))]
    pub wait_ms: Option<u64>,
}

/// `POST /cluster/replace`. The server also reads the other changes of voters as this type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct VoterRequest {
    /// The voter to replace. The new server gets its name.
    pub node_id: String,
    /// The new server's address for the other servers, as `host:port`. Default: the old server's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("examples" = ["127.0.0.1:1"]))]
    pub peer_addr: Option<String>,
    /// How long the call waits until the change is made. Default: 30 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<DurationMs>", extend("maximum" = WAIT_MS_MAX))]
    pub wait_ms: Option<u64>,
}

/// Whether a change has an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakesAddress {
    /// The address is required.
    Required,
    /// The address is optional.
    Optional,
    /// The change has no address.
    No,
}

impl VoterRequest {
    /// Reads a body.
    pub fn parse(body: &[u8], takes: TakesAddress) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let node_id = text(&mut fields, "node_id")?
            .ok_or_else(|| missing("node_id", "the name of the voter"))?;
        let peer_addr = match takes {
            TakesAddress::No => None,
            TakesAddress::Required | TakesAddress::Optional => text(&mut fields, "peer_addr")?,
        };
        if takes == TakesAddress::Required && peer_addr.is_none() {
            return Err(missing(
                "peer_addr",
                "the node's address for the other nodes, `host:port`",
            ));
        }
        if peer_addr.as_ref().is_some_and(|address| !is_address(address)) {
            return Err(ApiError::invalid("peer_addr", "must be `host:port`"));
        }
        let wait_ms = fields.duration_ms("wait_ms", 0..=WAIT_MS_MAX)?;
        fields.finish_of::<Self>().map(|()| Self { node_id, peer_addr, wait_ms })
    }

    /// How long the call waits for the change, ms.
    pub fn wait_ms(&self) -> u64 {
        self.wait_ms.unwrap_or(WAIT_MS)
    }
}

fn is_address(address: &str) -> bool {
    let parts = address.rsplit_once(':');
    parts.is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0)
    })
}

fn text(fields: &mut Fields<'_>, name: &str) -> Result<Option<String>, ApiError> {
    let text: Option<String> = fields.value(name, "a string")?;
    match text {
        Some(text) if text.is_empty() || text.len() > NAME_BYTES_MAX => {
            let reason = format!("must have 1 to {NAME_BYTES_MAX} bytes");
            Err(ApiError::invalid(name, reason))
        }
        text => Ok(text),
    }
}

/// `POST /election/transfer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TransferRequest {
    /// The voter that should lead.
    pub to: String,
}

impl TransferRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Fields::from_body(body)?;
        let to = text(&mut fields, "to")?
            .ok_or_else(|| missing("to", "the name of the voter that should lead"))?;
        fields.finish_of::<Self>().map(|()| Self { to })
    }
}

/// The response to a change of the voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VoterResponse {
    /// `added`, `removed` or `replaced`. With status 202 the change continues: `checking`, `catching_up` or
    /// `committing`.
    pub status: String,
    /// The voter's name.
    pub node_id: String,
    /// `true` if the change was already made; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// After `catching_up`: the last log index that the new voter has copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub match_index: Option<u64>,
    /// After `catching_up`: the log index that the new voter must reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_index: Option<u64>,
    /// A human-readable note, such as what to do next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The response to `POST /election/transfer` and `/election/start`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferResponse {
    /// `transferred`.
    pub status: String,
    /// The leader's name.
    pub leader_id: String,
    /// The Raft term, as the responding server knows it.
    pub term: u64,
    /// `true` if that server was already the leader; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_names_its_voter_and_an_address_where_it_needs_one() {
        let parse = |body: &str, takes| VoterRequest::parse(body.as_bytes(), takes);
        let field = |body: &str, takes| parse(body, takes).unwrap_err().details["field"].clone();
        assert_eq!(field("{}", TakesAddress::No), "node_id");
        assert_eq!(field(r#"{"node_id":"n4"}"#, TakesAddress::Required), "peer_addr");
        let addressed = |address: &str| format!(r#"{{"node_id":"n4","peer_addr":"{address}"}}"#);
        for wrong in ["n4", ":1", "h:0", "h:x", ""] {
            assert_eq!(field(&addressed(wrong), TakesAddress::Optional), "peer_addr", "{wrong}");
        }
        assert_eq!(field(&addressed("h:1"), TakesAddress::No), "peer_addr");
        assert!(parse(&addressed("h:1"), TakesAddress::Required).is_ok());
        assert!(parse(&addressed("[::1]:1"), TakesAddress::Required).is_ok());
    }
}

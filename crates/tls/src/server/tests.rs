use rustls::{
    CertificateError, ClientConnection, Connection, Error, HandshakeKind, RootCertStore,
    ServerConnection, SupportedProtocolVersion,
    pki_types::{CertificateDer, ServerName},
    version::{TLS12, TLS13},
};

use super::*;
use crate::{KEY_BYTES, node_of};

fn key(byte: u8) -> ClusterKey {
    ClusterKey::derive(&[byte; KEY_BYTES])
}

fn server(keys: &[u8]) -> ServerIdentity {
    let keys: Vec<ClusterKey> = keys.iter().copied().map(key).collect();
    let hosts = ["127.0.0.1", "[::1]", "queue.example.org"].map(str::to_owned);
    ServerIdentity::new(&keys, "n_1", &hosts).unwrap()
}

/// A client that trusts the CA of `key` and no other.
fn client(key: &ClusterKey, version: &'static SupportedProtocolVersion) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(key.authority.der().clone()).unwrap();
    let config =
        ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
    config.with_root_certificates(roots).with_no_client_auth()
}

fn dial(from: &PeerTlsConfigs, to: &PeerTlsConfigs) -> Result<[Connection; 2], Error> {
    connect(&from.dial, &to.accept, from.server_name.clone())
}

/// Connects in memory, and returns both sides, or the first error.
fn connect(
    client: &Arc<ClientConfig>,
    server: &Arc<ServerConfig>,
    name: ServerName<'static>,
) -> Result<[Connection; 2], Error> {
    let mut client = Connection::from(ClientConnection::new(client.clone(), name)?);
    let mut server = Connection::from(ServerConnection::new(server.clone())?);
    while client.wants_write() || server.wants_write() {
        send(&mut client, &mut server)?;
        send(&mut server, &mut client)?;
    }
    Ok([client, server])
}

fn send(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let mut flight = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut flight).unwrap();
    }
    let mut flight = flight.as_slice();
    while !flight.is_empty() {
        to.read_tls(&mut flight).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

fn name(text: &str) -> ServerName<'static> {
    ServerName::try_from(text.to_owned()).unwrap()
}

fn peer_of(connection: &Connection) -> CertificateDer<'static> {
    connection.peer_certificates().unwrap()[0].clone()
}

#[test]
fn clients_verify_the_pins_name_and_every_address() {
    let (key, server) = (key(1), Arc::new(server(&[1]).for_clients()));
    for version in [&TLS12, &TLS13] {
        let client = Arc::new(client(&key, version));
        for host in [key.server_name(), "127.0.0.1", "::1", "queue.example.org"] {
            connect(&client, &server, name(host)).unwrap();
        }
        let other = connect(&client, &server, name("other.example.org")).unwrap_err();
        assert!(matches!(other, Error::InvalidCertificate(_)), "{other}");
    }
}

#[test]
fn clients_choose_the_authority_by_name() {
    let server = Arc::new(server(&[1, 2]).for_clients());
    for key in [key(1), key(2)] {
        let client = Arc::new(client(&key, &TLS13));
        connect(&client, &server, name(key.server_name())).unwrap();
        let by_address = connect(&client, &server, name("127.0.0.1"));
        assert_eq!(by_address.is_ok(), key.pin() == self::key(1).pin(), "the first is the default");
    }
}

// Situation: a client offers groups as browsers and OpenSSL do. Claim: the server takes the first, and needs no second hello.
#[test]
fn a_handshake_takes_one_round_trip() {
    let mut provider = (*provider()).clone();
    provider.kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP384R1];
    let mut roots = RootCertStore::empty();
    roots.add(key(1).authority.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(provider));
    let config = config.with_protocol_versions(&[&TLS13]).unwrap();
    let client = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
    let server = Arc::new(server(&[1]).for_clients());
    let [client, _] = connect(&client, &server, name("127.0.0.1")).unwrap();
    assert_eq!(client.handshake_kind(), Some(HandshakeKind::Full));
}

#[test]
fn clients_agree_on_http() {
    let server = Arc::new(server(&[1]).for_clients());
    let mut client = client(&key(1), &TLS13);
    client.alpn_protocols = vec![b"http/1.1".to_vec(), b"h2".to_vec()];
    let [client, _] = connect(&Arc::new(client), &server, name("127.0.0.1")).unwrap();
    assert_eq!(client.alpn_protocol(), Some(&b"h2"[..]));
}

#[test]
fn peers_of_one_cluster_learn_each_others_names() {
    // While a key is replaced, the servers have the same keys in another order.
    for (dialling, listening) in [(&[1][..], &[1][..]), (&[1, 2], &[2, 1]), (&[1], &[2, 1])] {
        let (dialling, listening) = (server(dialling).for_peers(), server(listening).for_peers());
        let both = dial(&dialling, &listening);
        let Ok([client, server]) = both else { panic!("{both:?}") };
        for connection in [client, server] {
            assert_eq!(node_of(&peer_of(&connection)).as_deref(), Some("n_1"));
        }
    }
}

#[test]
fn another_clusters_server_is_no_peer() {
    let (ours, other) = (server(&[1]).for_peers(), server(&[2]).for_peers());
    dial(&ours, &other).unwrap_err();
    dial(&other, &ours).unwrap_err();
    // Whoever accepts our certificate still needs one of its own from us.
    let trusting = server(&[2, 1]).for_peers();
    dial(&trusting, &ours).unwrap_err();
}

#[test]
fn a_clients_certificate_opens_no_peer_connection() {
    let (key, accept) = (key(1), server(&[1]).for_peers().accept);
    let mut roots = RootCertStore::empty();
    roots.add(key.authority.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
    let config = config.unwrap().with_root_certificates(roots);
    let own_key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = key.authority.sign(params, "worker", &own_key).unwrap();
    let own_key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(own_key.serialize_der()));
    let with = config.clone().with_client_auth_cert(vec![certificate], own_key).unwrap();
    let refusal =
        |client| connect(&Arc::new(client), &accept, name(key.server_name())).unwrap_err();
    assert_eq!(refusal(with), CertificateError::ApplicationVerificationFailure.into());
    assert_eq!(refusal(config.with_no_client_auth()), Error::NoCertificatesPresented);
}

#[test]
fn a_name_that_is_not_ascii_is_reported() {
    let error = ServerIdentity::new(&[key(1)], "n1", &["bücher.example".to_owned()]).unwrap_err();
    assert!(
        error.to_string().starts_with("\"bücher.example\" can't be in a certificate"),
        "{error}"
    );
}

#[test]
fn a_peer_is_trusted_on_a_machine_whose_clock_was_reset() {
    use rustls::{pki_types::UnixTime, server::danger::ClientCertVerifier as _};
    let reset = UnixTime::since_unix_epoch(std::time::Duration::ZERO);
    let is_trusted = |keys: &[u8]| {
        let peer = server(keys).certificates.first();
        server(&[1]).verifier.verify_client_cert(&peer.cert[0], &peer.cert[1..], reset).is_ok()
    };
    assert_eq!([is_trusted(&[1]), is_trusted(&[2])], [true, false]);
}

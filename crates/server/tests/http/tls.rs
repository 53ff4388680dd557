//! HTTPS on the port that also speaks HTTP.

use std::{sync::Arc, time::Duration};

use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate::http::Limits;
use quorate_client::{Client, ClientError, Options, Trust};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd,
};
use serde_json::json;
use tokio::{io::AsyncReadExt as _, net::TcpListener, time::timeout};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::{CryptoProvider, ring},
        pki_types::PrivateKeyDer,
    },
};
use wire::{AccessToken, AddRequest};

use crate::support::{Setup, TIMEOUT, TestNode, encrypted, key};

async fn closed(number: u8) -> TestNode {
    let site = Setup { key: Some(number), ..Setup::default() }.start().await;
    site.until_ready().await;
    site
}

fn options(site: &TestNode, token: &str) -> Options {
    Options {
        addresses: vec![format!("http://{}", site.address).parse().unwrap()],
        timeout: Duration::from_secs(5),
        patience: Duration::ZERO,
        access_token: AccessToken::parse(token).ok(),
    }
}

#[expect(deprecated, reason = "aws-lc-rs makes the build much larger")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

// Claim: an address and a token are all that a client needs, and the same port also answers HTTP.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_with_a_pin_is_enough_for_tls() {
    let (site, key) = (closed(1).await, key(1));
    let client = Client::new(options(&site, key.operator_token()));
    let added = client.add(AddRequest::new(&json!(1)).unwrap()).await.unwrap();
    assert!(!added.value.duplicate);
    assert_eq!(site.send_in_clear("GET /ready", "").await.status, 200);
    let authority = Trust::parse(&site.get("/ca").await.body).unwrap();
    let client = Client::trusting(options(&site, key.operator_token()), authority);
    assert_eq!(client.work_status().await.unwrap().value.total_items, 1);
}

// Situation: the address leads to another cluster. Claim: the client says so, and sends its token neither there nor in clear.
#[tokio::test(flavor = "multi_thread")]
async fn another_cluster_gets_no_token() {
    let site = closed(1).await;
    let refused = Client::new(options(&site, key(2).operator_token())).work_status().await;
    let Err(ClientError::Unreachable { reason, .. }) = refused else { panic!("{refused:?}") };
    assert!(reason.contains("the cluster that the access token belongs to"), "{reason}");
    assert!(reason.contains("another cluster key"), "{reason}");
    let in_clear = TestNode::start().await;
    let refused = Client::new(options(&in_clear, key(1).operator_token())).work_status().await;
    assert!(matches!(refused, Err(ClientError::Unreachable { .. })), "{refused:?}");
}

/// The options for a server that answers nothing, with this certificate.
async fn server_with(certificate: Certificate, key: &KeyPair) -> Options {
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.into()], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            drop(acceptor.accept(stream).await);
        }
    });
    Options {
        addresses: vec![address.parse().unwrap()],
        timeout: Duration::from_secs(5),
        patience: Duration::ZERO,
        access_token: None,
    }
}

// Situation: a proxy with a certificate of another CA, which the client trusts or doesn't. Claim: the client says what is
// wrong with the certificate, and what to do.
#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_is_not_accepted_is_explained() {
    let [authority, own] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let of_ca = params.self_signed(&authority).unwrap();
    let trust = Trust::parse(of_ca.pem().as_bytes()).unwrap();
    let issuer = Issuer::new(params, &authority);
    let certificate = |name: &str, until| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = date_time_ymd(until, 1, 1);
        params.signed_by(&own, &issuer).unwrap()
    };
    let nameless = CertificateParams::default().signed_by(&own, &issuer).unwrap();
    let unknown = Trust::parse(key(1).authority_pem().as_bytes()).unwrap();
    for (certificate, key, trust, explained) in [
        (certificate("127.0.0.1", 2100), &own, &unknown, "Set ca_file (QUEUE_CA_FILE) to a file"),
        (certificate("queue.test", 2100), &own, &trust, "for `127.0.0.1`, only for queue.test"),
        (certificate("127.0.0.1", 2000), &own, &trust, "has expired"),
        (nameless, &own, &trust, "no alternative names"),
        (of_ca, &authority, &trust, "Give it a certificate that the CA has signed"),
    ] {
        let options = server_with(certificate, key).await;
        let refused = Client::trusting(options, trust.clone()).work_status().await;
        let Err(ClientError::Unreachable { reason, .. }) = refused else { panic!("{refused:?}") };
        assert!(reason.contains(explained), "{reason}");
    }
    let proxy = server_with(certificate("127.0.0.1", 2100), &own).await;
    let access_token = AccessToken::parse(key(1).operator_token()).ok();
    let refused = Client::new(Options { access_token, ..proxy }).work_status().await.unwrap_err();
    assert!(refused.to_string().contains("If a proxy ends HTTPS there, set ca_file"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_is_chosen_when_tls_begins() {
    let site = closed(1).await;
    let stream = encrypted(site.connect().await, 1, b"h2").await;
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);
    let request =
        hyper::Request::get("https://localhost/ready").body(Full::<bytes::Bytes>::default());
    let response = sender.send_request(request.unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    response.into_body().collect().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_says_nothing_is_closed_in_time() {
    // The test doesn't ask whether the node is ready, because a handshake may take longer than this.
    let http = Limits { header_timeout: Duration::from_millis(300), ..Limits::default() };
    let site = Setup { key: Some(1), http, ..Setup::default() }.start().await;
    for begun in [&b""[..], b"\x16\x03\x01"] {
        let mut stream = site.connect().await;
        tokio::io::AsyncWriteExt::write_all(&mut stream, begun).await.unwrap();
        let end = timeout(TIMEOUT, stream.read(&mut [0; 64])).await.unwrap();
        assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
    }
}

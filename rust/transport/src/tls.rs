//! Mutual TLS between nodes. Each node presents a certificate for its node id, signed by the cluster's own CA.
//!
//! With TLS enabled, no connection carries unencrypted data. Both sides are authenticated before any message is accepted, and a
//! peer without such a certificate cannot get past the handshake.

use std::sync::Arc;

use mio::net::TcpStream;
use rustls::client::verify_server_name;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, Error, InvalidMessage, RootCertStore, ServerConfig,
    ServerConnection,
};
use thiserror::Error;

use crate::stream::Stream;

/// The reason why a node's certificate, key and CA certificate cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct TlsError(String);

fn wrong(what: &str, why: impl std::fmt::Display) -> TlsError {
    TlsError(format!("{what}: {why}"))
}

/// Returns the `ring` crypto provider. The alternative, aws-lc, offers post-quantum key exchange, but it would add cmake and
/// minutes of C compilation to every build.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The TLS configuration with which a node authenticates itself and verifies its peers.
#[derive(Clone)]
pub struct Tls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Tls {
    /// Builds the configuration from the CA certificate and this node's certificate and private key, all in PEM format.
    ///
    /// # Errors
    /// Fails if an input is not valid PEM of the expected kind, or if the key does not match the certificate.
    pub fn new(authority: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for found in CertificateDer::pem_slice_iter(authority) {
            let found = found.map_err(|error| wrong("the CA certificate must be a valid PEM certificate", error))?;
            roots.add(found).map_err(|error| wrong("the CA certificate must be a valid X.509 certificate", error))?;
        }
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate).collect();
        let chain = chain.map_err(|error| wrong("the node's certificate must be a valid PEM certificate", error))?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| wrong("the key must be a valid PEM private key", error))?;
        let (roots, provider) = (Arc::new(roots), Arc::new(provider()));
        let known = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let known = known.map_err(|error| wrong("the CA file must contain at least one valid PEM certificate", error))?;
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| wrong("TLS", error))?
            .with_client_cert_verifier(known)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(|error| wrong("the node's certificate and its key must be valid and match each other", error))?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| wrong("TLS", error))?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(|error| wrong("the node's certificate and its key must be valid and match each other", error))?;
        Ok(Self { client: Arc::new(client), server: Arc::new(server) })
    }

    /// Starts TLS on an outgoing connection. The peer must present a certificate for `node_id`.
    pub(crate) fn dialed(&self, tcp: TcpStream, node_id: &str) -> Result<Stream, TlsError> {
        let name = ServerName::try_from(node_id.to_owned())
            .map_err(|error| wrong("with TLS, a node id must be a valid host name", error))?;
        let session = ClientConnection::new(self.client.clone(), name).map_err(|error| wrong("TLS", error))?;
        Ok(Stream::under_tls(tcp, session.into()))
    }

    pub(crate) fn accepted(&self, tcp: TcpStream) -> Result<Stream, TlsError> {
        let session = ServerConnection::new(self.server.clone()).map_err(|error| wrong("TLS", error))?;
        Ok(Stream::under_tls(tcp, session.into()))
    }
}

/// Describes a TLS handshake failure. The text contains no timestamps, so that a repeated failure has the same text and is
/// reported only once.
pub(crate) fn in_words(error: &Error) -> String {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    match error {
        Error::InvalidCertificate(Expired | ExpiredContext { .. }) => "the peer's certificate has expired. Renew it".to_owned(),
        Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
            "the peer's certificate is not valid yet. Check the clocks of both nodes".to_owned()
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the peer rejects this node's certificate, which has expired or is not valid yet. Renew it, or check the \
             clocks of both nodes"
                .to_owned()
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer does not use TLS, but this node does. Set --tls-ca on both nodes or on neither, and check that \
             --cluster has the peer's --raft address rather than its --http address"
                .to_owned()
        }
        other => other.to_string(),
    }
}

/// Returns whether a certificate is valid for the name `node_id`.
pub(crate) fn names(certificate: &CertificateDer<'_>, node_id: &str) -> bool {
    let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return false };
    ServerName::try_from(node_id).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
}

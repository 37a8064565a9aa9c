//! An HTTP/2 client that can present any credentials. It shares no code with the product's client.

use crate::processes::PATIENCE;
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic_types::StatusExt;

/// The verdict on a call that got past access control, whatever its handler then said.
pub const ADMITTED: &str = "admitted";
/// The verdict on a call whose connection failed.
pub const DISCONNECTED: &str = "disconnected";

#[derive(Clone, Default)]
pub struct Client {
    tls: Option<Arc<ClientConfig>>,
    tokens: Option<(String, String)>,
    /// By address. Clones share them, because handshakes are slow in a debug build.
    connections: Rc<RefCell<BTreeMap<String, SendRequest<Body>>>>,
}

impl Client {
    /// Trusts `certs/ca.pem` in `folder`, and shows the certificate with this path and no extension.
    pub fn tls(folder: &Path, certificate: Option<&str>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(folder.join("certs/ca.pem")).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = match certificate.map(|name| folder.join(name)) {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let chain = vec![CertificateDer::from_pem_file(path.with_extension("pem")).unwrap()];
                let key = PrivateKeyDer::from_pem_file(path.with_extension("key")).unwrap();
                builder.with_client_auth_cert(chain, key).unwrap()
            }
        };
        Self { tls: Some(Arc::new(config)), ..Self::default() }
    }

    pub fn with_tokens(&self, join: &str, bearer: &str) -> Self {
        Self { tokens: Some((join.to_owned(), format!("Bearer {bearer}"))), ..self.clone() }
    }

    /// Calls a gRPC method with `message`, or an HTTP route with the method that it takes.
    pub async fn send(&self, address: &str, route: &str, message: &[u8]) -> Result<Response<Body>, Box<dyn Error>> {
        let path = route.replace("{type}", "counter").replace("{method}", "get").replace(['{', '}', '*'], "");
        let mut request = Request::builder().uri(format!("http://{address}{path}"));
        if let Some((join, bearer)) = &self.tokens {
            request = request.header("leasehold-join-token", join).header("authorization", bearer);
        }
        let request = match route {
            "/v1/agents/{type}/{id}/{method}" => request.method("POST").body(Body::empty()),
            "/v1/agents/{type}/{id}" => request.method("DELETE").body(Body::empty()),
            _ if route.contains(".v1") => {
                let frame = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat();
                request.method("POST").header("content-type", "application/grpc").body(frame.into())
            }
            _ => request.body(Body::empty()),
        };
        let open = self.connections.borrow_mut().remove(address).filter(|sender| !sender.is_closed());
        let mut sender = if let Some(sender) = open { sender } else { self.connect(address).await? };
        let response = tokio::time::timeout(PATIENCE, sender.send_request(request.unwrap())).await.unwrap()?;
        self.connections.borrow_mut().insert(address.to_owned(), sender);
        Ok(response.map(Body::new))
    }

    async fn connect(&self, address: &str) -> Result<SendRequest<Body>, Box<dyn Error>> {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        match self.tls.clone().map(TlsConnector::from) {
            Some(tls) => start_http2(tls.connect("127.0.0.1".try_into().unwrap(), stream).await?).await,
            None => start_http2(stream).await,
        }
    }

    /// [`ADMITTED`], [`DISCONNECTED`], or the reason why the credentials were refused.
    pub async fn verdict(&self, address: &str, route: &str, message: &[u8]) -> String {
        use tonic::Code::{PermissionDenied, Unauthenticated};
        let Ok(response) = self.send(address, route, message).await else { return DISCONNECTED.to_owned() };
        if response.status() == 401 {
            if let Some(reason) = response.headers().get("leasehold-reason") {
                return reason.to_str().unwrap().to_owned();
            }
            assert_eq!(response.headers()["www-authenticate"], "Bearer");
            let problem: Value = serde_json::from_slice(&to_bytes(response.into_body(), 4096).await.unwrap()).unwrap();
            return problem["reason"].as_str().unwrap().to_owned();
        }
        match tonic::Status::from_header_map(response.headers()) {
            Some(status) if [Unauthenticated, PermissionDenied].contains(&status.code()) => {
                status.get_details_error_info().unwrap().reason
            }
            Some(_) | None => ADMITTED.to_owned(),
        }
    }
}

async fn start_http2<T>(io: T) -> Result<SendRequest<Body>, Box<dyn Error>>
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(io)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

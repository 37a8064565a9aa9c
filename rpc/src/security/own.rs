//! What a process demands of its own certificate.

use super::client::host;
use super::tls::{CA_FILE, Tls};
use super::{Error, SecuritySettings};
use leasehold_credentials::{Fault, Identity, Usage};
use leasehold_model::Address;

/// Who connects to a process, and so verifies its certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DialledBy {
    /// Callers, who may trust other authorities and use any name.
    Callers,
    /// Processes with the same `tls.ca_file` and `tls.server_name`, at this address if it is known.
    Members(Option<Address>),
}

fn refused(own: &Identity, fault: &Fault) -> Error {
    Error { certificate_refused: true, ..own.file.error(fault.explain(CA_FILE)).into() }
}

impl Tls {
    /// Refuses a certificate that cannot work with these settings and peers.
    pub(super) fn check(&self, settings: &SecuritySettings, peers: &[DialledBy]) -> Result<(), Error> {
        let Some(own) = &self.own else { return Ok(()) };
        let as_client = match own.check(Usage::Client, self.authorities.as_ref()) {
            // Perhaps no peer asks for it, or the peers trust more authorities.
            Err(fault)
                if !settings.require_client_cert && !matches!(fault, Fault::Expired(_) | Fault::NotYetValid(_)) =>
            {
                Ok(())
            }
            checked => checked,
        };
        let as_server = |peer: &DialledBy| match peer {
            DialledBy::Callers => own.check(Usage::Server, None),
            DialledBy::Members(address) => {
                own.check(Usage::Server, self.authorities.as_ref())?;
                let name = settings.server_name.as_deref().or(address.as_ref().map(host));
                name.map_or(Ok(()), |name| own.check_name(name))
            }
        };
        as_client.and_then(|()| peers.iter().try_for_each(as_server)).map_err(|fault| refused(own, &fault))
    }

    /// Checks it as a peer with mutual TLS and the same authorities would.
    pub(super) fn check_as_client(&self) -> Result<(), Error> {
        let (Some(own), Some(authorities)) = (&self.own, &self.authorities) else { return Ok(()) };
        own.check(Usage::Client, Some(authorities)).map_err(|fault| refused(own, &fault))
    }
}

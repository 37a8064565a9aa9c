//! Checks this process's own certificate as its peers would.
//!
//! If the peers would certainly refuse the certificate, that is an error at the start. At a reload, the old certificate
//! stays in use instead. If only some peers may refuse it, that is a warning.

use super::client::host;
use super::tls::{CA_FILE, Tls};
use super::{Error, SecuritySettings};
use leasehold_credentials::{Fault, Identity, Usage};
use leasehold_model::Address;

/// Who connects to a process, and so verifies its certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DialledBy {
    /// Callers, who may trust other authorities and use any name.
    Callers,
    /// Processes of the cluster, at this address if it is known.
    Members(Option<Address>),
}

fn refused(own: &Identity, fault: &Fault) -> Error {
    Error { certificate_refused: true, ..own.file.error(fault.explain(CA_FILE)).into() }
}

impl Tls {
    /// Refuses a certificate that cannot work with these settings and peers.
    pub(super) fn check(&self, settings: &SecuritySettings, peers: &[DialledBy]) -> Result<(), Error> {
        let Some(own) = &self.own else { return Ok(()) };

        // Our certificate may come from an authority that is not in `tls.ca_file`. That file then serves only to verify
        // the peers, and they must verify us with a different file. We do not have their file, so fewer checks are
        // possible.
        let same_authority = self.check_issuer().is_ok();

        let as_client = match own.check(Usage::Client, self.authorities.as_ref()) {
            dates @ Err(Fault::Expired(_) | Fault::NotYetValid(_)) => dates,
            // Callers may trust a self-signed certificate. Members do not, which is checked below.
            Err(Fault::IsAuthority) => Ok(()),
            checked if settings.require_client_cert && same_authority => checked,
            // Other faults are tolerated, because it may be that no peer asks for a client certificate.
            Ok(()) | Err(_) => Ok(()),
        };

        let as_server = |peer: &DialledBy| match peer {
            DialledBy::Members(address) if same_authority => {
                own.check(Usage::Server, self.authorities.as_ref())?;
                let name = settings.server_name.as_deref().or(address.as_ref().map(host));
                name.map_or(Ok(()), |name| own.check_name(name))
            }
            DialledBy::Members(_) | DialledBy::Callers => own.check(Usage::Server, None),
        };

        as_client.and_then(|()| peers.iter().try_for_each(as_server)).map_err(|fault| refused(own, &fault))
    }

    /// Refuses a reloaded certificate that is worse than `current`. Some faults cause only a warning at the start. At a
    /// reload they are errors, unless `current` already fails a corresponding check.
    pub(super) fn check_no_worse_than(&self, current: &Self) -> Result<(), Error> {
        if current.check_as(Usage::Server).is_ok() {
            self.check_issuer()?;
        }
        if current.check_as(Usage::Client).is_ok() {
            self.check_as(Usage::Client)?;
        }
        Ok(())
    }

    /// Why some peers may refuse the certificate, though it has passed [`Self::check`].
    pub(super) fn warning(&self) -> Option<String> {
        if let Err(error) = self.check_issuer() {
            return Some(format!("{error}. Ignore this if peers trust it through their own CA files"));
        }
        self.check_as(Usage::Client).err().map(|error| format!("{error}. Peers with mutual TLS may refuse it"))
    }

    /// Refuses a certificate whose authority is missing from `tls.ca_file`.
    fn check_issuer(&self) -> Result<(), Error> {
        let Some(own) = &self.own else { return Ok(()) };
        // The verifier looks for the issuer only if the certificate allows the usage, so both usages are tried.
        let checked = [Usage::Server, Usage::Client].map(|usage| own.check(usage, self.authorities.as_ref()));
        if checked.contains(&Err(Fault::Untrusted)) { Err(refused(own, &Fault::Untrusted)) } else { Ok(()) }
    }

    /// Checks the certificate as a peer with the same authorities would.
    fn check_as(&self, usage: Usage) -> Result<(), Error> {
        let (Some(own), Some(authorities)) = (&self.own, &self.authorities) else { return Ok(()) };
        own.check(usage, Some(authorities)).map_err(|fault| refused(own, &fault))
    }
}

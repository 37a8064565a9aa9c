//! Derives from the cluster's secret what keeps a unit's private ports private (A10).
//!
//! - The *keys of proofs*, by which a gateway shows an application that a request has come through it.
//! - An authority, and the unit's certificate, for clients such as curl. Our own processes need neither, because their TLS
//!   derives from the token that they send.
//!
//! The unit's parts read both from one file beside the token files, which also says whether they are waived.

use super::Plan;
use super::secret::Secret;
use crate::certificates::{authority_params, failed, holder_params, issuer, write_private};
use crate::cli::Failure;
use leasehold_model::ClusterName;
use leasehold_rpc::security::{Certificate, ProtectionFile, derive_key};
use rcgen::{KeyPair, PKCS_ED25519};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub(super) fn file(folder: &Path) -> PathBuf {
    folder.join("protection.json")
}

fn key(secret: &Secret, cluster: &ClusterName, name: &str) -> Result<KeyPair, Failure> {
    let key = derive_key(secret.0.as_bytes(), &format!("{cluster} {name}"));
    KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519).map_err(failed)
}

/// The certificate of the cluster's authority, in PEM. It is valid for as long as the secret, so it has rcgen's dates, from
/// 1975 to 4096.
pub(crate) fn authority(secret: &Secret, cluster: &ClusterName) -> Result<String, Failure> {
    let key = key(secret, cluster, "authority")?;
    Ok(authority_params(&key).self_signed(&key).map_err(failed)?.pem())
}

/// Writes a unit's [`ProtectionFile`].
pub(super) struct Protector {
    /// The names and addresses in the unit's certificate. `None` if the operator's TLS takes the place of ours.
    hosts: Option<Vec<String>>,
}

impl Protector {
    pub(super) fn new(plan: &Plan) -> Self {
        let security = &plan.manager.security;
        let has_own_tls = security.cert_file.is_some() || security.ca_file.is_some();
        if has_own_tls && !security.transition {
            return Self { hosts: None };
        }

        let place = &plan.place;
        let listed = place.listed.iter().filter_map(|address| Some(address.as_str().rsplit_once(':')?.0));
        let ip = place.ip.to_string();
        let hosts =
            listed.chain([place.host.as_str(), ip.as_str()]).map(|host| host.trim_matches(['[', ']']).to_owned());
        Self { hosts: Some(BTreeSet::from_iter(hosts).into_iter().collect()) }
    }

    /// The unit's parts will accept the proofs of all `secrets`, and use the first.
    pub(super) fn write(
        &self,
        folder: &Path,
        cluster: &ClusterName,
        secrets: &[Secret],
        is_waived: bool,
    ) -> Result<(), Failure> {
        let mut certificate = None;
        if let Some(hosts) = &self.hosts {
            let authority = key(&secrets[0], cluster, "authority")?;
            let own = key(&secrets[0], cluster, "unit")?;
            let signed = holder_params("unit", hosts)?.signed_by(&own, &issuer(&authority)).map_err(failed)?;
            certificate = Some(Certificate { chain: signed.pem(), key: own.serialize_pem() });
        }

        let proof_keys = secrets.iter().map(|secret| secret.token(cluster, "proof")).collect();
        let content = ProtectionFile { is_waived, proof_keys, certificate };
        write_private(&file(folder), &serde_json::to_string(&content).expect("it has only plain values"))
    }
}

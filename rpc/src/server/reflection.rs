//! Server reflection, in both versions that clients use.

use tonic::codec::CompressionEncoding::Gzip;
use tonic::service::Routes;
use tonic_reflection::pb::{v1, v1alpha};
use tonic_reflection::server::{Builder, Error};

/// The services that every server has.
const STANDARD: [&str; 4] = [
    "leasehold.v1.SecurityService",
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
];

const DESCRIPTORS: [&[u8]; 5] = [
    crate::DESCRIPTORS,
    // With these a client can show the details of an error.
    tonic_types::pb::FILE_DESCRIPTOR_SET,
    tonic_health::pb::FILE_DESCRIPTOR_SET,
    v1::FILE_DESCRIPTOR_SET,
    v1alpha::FILE_DESCRIPTOR_SET,
];

/// Adds reflection to `routes`. It lists `services` and the standard ones.
pub(super) fn add(routes: Routes, services: &[&str]) -> Result<Routes, Error> {
    let builder = || {
        let builder = DESCRIPTORS.into_iter().fold(Builder::configure(), Builder::register_encoded_file_descriptor_set);
        services.iter().copied().chain(STANDARD).fold(builder, Builder::with_service_name)
    };
    Ok(routes
        .add_service(builder().build_v1()?.accept_compressed(Gzip))
        .add_service(builder().build_v1alpha()?.accept_compressed(Gzip)))
}

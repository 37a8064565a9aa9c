//! Generates Rust and descriptors from the protos, without a system protoc.
//!
//! `proto` is a link to the folder of `rpc`, so that `cargo package` takes the files along.

use protox::prost_reflect::prost_types::field_descriptor_proto::Type;
use std::path::PathBuf;

/// The other protos are imported by these.
const FILES: &[&str] = &[
    "leasehold/v1/common.proto",
    "leasehold/v1/quota.proto",
    "leasehold/v1/manager.proto",
    "leasehold/v1/membership.proto",
    "leasehold/v1/executor.proto",
    "leasehold/v1/agent.proto",
    "leasehold/v1/security.proto",
];

/// The large fields of this message are generated as shared bytes, so that a manager encodes each once for all watchers. On the
/// wire, an embedded message and its bytes are the same.
const PRE_ENCODED: &str = "WatchRoutingTableResponse";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");

    // Servers offer these descriptors by reflection, so they describe the protos as written.
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).open_files(FILES)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("leasehold.v1.binpb"), compiler.encode_file_descriptor_set())?;

    let mut descriptors = protox::compile(FILES, ["proto"])?;
    let messages = descriptors.file.iter_mut().flat_map(|file| &mut file.message_type);
    let fields = messages.filter(|message| message.name() == PRE_ENCODED).flat_map(|message| &mut message.field);
    for field in fields.filter(|field| matches!(field.name(), "table" | "difference")) {
        field.set_type(Type::Bytes);
        field.type_name = None;
    }
    tonic_prost_build::configure()
        .server_mod_attribute(".", r#"#[cfg(feature = "server")]"#)
        .bytes(format!(".leasehold.v1.{PRE_ENCODED}"))
        .codec_path("crate::codec::Codec")
        .compile_fds(descriptors)?;
    Ok(())
}

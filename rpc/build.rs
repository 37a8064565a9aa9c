//! Compiles the protos' descriptors, which servers offer by reflection. The Rust code is checked in: see `codegen/`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    #[cfg(feature = "server")]
    {
        let mut compiler = protox::Compiler::new(["proto"])?;
        compiler.include_imports(true).open_files(include!("proto/files.rs"))?;
        let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
        std::fs::write(out.join("leasehold.v1.bin"), compiler.encode_file_descriptor_set())?;
    }
    Ok(())
}

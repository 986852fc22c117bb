//! Generates the code of `proto/messaging.proto`, without protoc. The link to that file puts it in this crate's package.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=messaging.proto");
    let files = protox::compile(["messaging.proto"], ["."])?;
    // The schema test compares them with the official descriptors.
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    #[expect(clippy::disallowed_methods, reason = "a build script has no env::Disk")]
    std::fs::write(out.join("descriptors.bin"), protox::prost::Message::encode_to_vec(&files))?;
    tonic_prost_build::configure().bytes(".").build_server(false).compile_fds(files)?;
    Ok(())
}

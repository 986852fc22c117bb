//! Generates the code of `proto/raft.proto`, without protoc. The link to that file puts it in this crate's package.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=raft.proto");
    let files = protox::compile(["raft.proto"], ["."])?;
    tonic_prost_build::configure().bytes(".").compile_fds(files)?;
    Ok(())
}

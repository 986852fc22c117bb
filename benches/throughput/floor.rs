//! Plain loops that bound a broker's sends on this machine. Prints the rate of 1 KiB messages, and the caller measures the CPU time.
//!
//! Usage: `floor LOOP SECONDS SYNC DIRECTORY`, where SYNC is `true` or `false`.
//!
//! | LOOP | Work |
//! |---|---|
//! | `relay` | A client, a leader and two followers, each a process. All replicas write each message before the next is sent. |
//! | `fresh` | Writes blocks of 256 KiB to new segments |
//! | `reused` | Overwrites one cached segment |
//! | `evicted` | Like `fresh`, but deletes the previous segment, so that the kernel can reuse its pages |
//! | `direct` | Like `fresh`, with `O_DIRECT` |

use std::error::Error;
use std::fs::{File, remove_file};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Instant;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const MESSAGE_BYTES: usize = 1024;
const BLOCK_BYTES: usize = 256 << 10;
const SEGMENT_BYTES: u64 = 128 << 20;
/// Ends a write loop before it fills the disk.
const WRITTEN_BYTES_MAX: u64 = 4 << 30;
const O_DIRECT: i32 = if cfg!(target_arch = "aarch64") { 0o200_000 } else { 0o40_000 };

#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

struct Options {
    seconds: f64,
    sync: bool,
    directory: PathBuf,
}

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, name, seconds, sync, directory, parent @ ..] = &args[..] else {
        return Err("usage: floor relay|fresh|reused|evicted|direct SECONDS SYNC DIRECTORY".into());
    };
    let options = Options { seconds: seconds.parse()?, sync: sync.parse()?, directory: directory.into() };
    let rate = match (name.as_str(), parent) {
        ("leader", [parent]) => {
            return replica(&options, parent, vec![start("follower")?, start("follower")?]);
        }
        ("follower", [parent]) => return replica(&options, parent, Vec::new()),
        ("relay", []) => client(&options)?,
        ("fresh" | "reused" | "evicted" | "direct", []) => write_segments(&options, name)?,
        _ => return Err(format!("unknown loop {name}").into()),
    };
    println!("{rate:.1}");
    Ok(())
}

/// Starts a replica with the options of this process. It exits when its connection closes.
fn start(role: &str) -> Result<(Child, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut command = Command::new(std::env::current_exe()?);
    let child = command
        .arg(role)
        .args(std::env::args().skip(2).take(3))
        .arg(listener.local_addr()?.to_string())
        .spawn()?;
    let (stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    Ok((child, stream))
}

fn stop((mut child, stream): (Child, TcpStream)) -> Result<()> {
    drop(stream);
    if child.wait()?.success() { Ok(()) } else { Err("a replica failed".into()) }
}

fn client(options: &Options) -> Result<f64> {
    let mut leader = start("leader")?;
    let (started, mut sent) = (Instant::now(), 0_u32);
    while started.elapsed().as_secs_f64() < options.seconds {
        leader.1.write_all(&[7; MESSAGE_BYTES])?;
        leader.1.read_exact(&mut [0])?;
        sent += 1;
    }
    let rate = f64::from(sent) / started.elapsed().as_secs_f64();
    stop(leader).map(|()| rate)
}

fn replica(options: &Options, parent: &str, mut followers: Vec<(Child, TcpStream)>) -> Result<()> {
    // Overwriting a small file needs neither new pages nor a journal commit.
    const FILE_BYTES: usize = 16 << 20;
    let mut parent = TcpStream::connect(parent)?;
    parent.set_nodelay(true)?;
    let mut file = File::create(options.directory.join(std::process::id().to_string()))?;
    (0..FILE_BYTES / 4096).try_for_each(|_| file.write_all(&[0; 4096]))?;
    file.sync_all()?;
    let (mut message, mut position) = ([0; MESSAGE_BYTES], 0);
    while parent.read_exact(&mut message).is_ok() {
        followers.iter_mut().try_for_each(|(_, stream)| stream.write_all(&message))?;
        file.write_all_at(&message, position as u64)?;
        position = (position + MESSAGE_BYTES) % FILE_BYTES;
        if options.sync {
            file.sync_data()?;
        }
        followers.iter_mut().try_for_each(|(_, stream)| stream.read_exact(&mut [0]))?;
        parent.write_all(&[1])?;
    }
    followers.into_iter().try_for_each(stop)
}

fn write_segments(options: &Options, name: &str) -> Result<f64> {
    let (block, started, mut written) = (Box::new(Block([7; BLOCK_BYTES])), Instant::now(), 0);
    while started.elapsed().as_secs_f64() < options.seconds && written < WRITTEN_BYTES_MAX {
        let path = options.directory.join(if name == "reused" { 0 } else { written }.to_string());
        let flags = if name == "direct" { O_DIRECT } else { 0 };
        let mut file =
            File::options().write(true).create(true).truncate(false).custom_flags(flags).open(&path)?;
        file.set_len(SEGMENT_BYTES)?;
        for _ in 0..SEGMENT_BYTES / BLOCK_BYTES as u64 {
            file.write_all(&block.0)?;
            if options.sync {
                file.sync_data()?;
            }
        }
        file.sync_data()?;
        written += SEGMENT_BYTES;
        if name == "evicted" {
            remove_file(path)?;
        }
    }
    Ok(written as f64 / MESSAGE_BYTES as f64 / started.elapsed().as_secs_f64())
}

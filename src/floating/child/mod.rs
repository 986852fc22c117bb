//! The privileged child process. It executes the broker's orders within fixed scopes, and exits with the broker.
//!
//! It opens no port and no file. Its only other input is the addresses in ARP packets and neighbor advertisements.

mod addresses;
mod keeper;
mod link;
mod packets;

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Instant;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{MsgFlags, send};

use self::keeper::Keeper;
use crate::control::{CHILD_OPTION, Order, Scope};

const POLL_TIMEOUT_MS: u16 = 250;
const ORDER_BYTES_MAX: u64 = 1024;

/// Runs the child, if these are its arguments.
pub fn run_if_child(args: &[OsString]) -> Option<ExitCode> {
    let [_, option, scopes] = args else { return None };
    (option == CHILD_OPTION).then(|| match run(scopes.as_encoded_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::ConnectionReset => {
            let _ = writeln!(io::stderr(), "mqbroker: the process for floating addresses failed: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    })
}

fn run(scopes: &[u8]) -> io::Result<()> {
    // Terminals and systemd signal both processes, and the broker needs its addresses while it shuts down.
    SigSet::from_iter([Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM]).thread_block()?;
    rustix::thread::set_name(c"quorate-address")?;
    let scopes: Vec<Scope> = serde_json::from_slice(scopes)?;
    let mut keepers: Vec<_> = scopes.into_iter().map(|scope| Keeper::new(scope, now())).collect();
    let broker = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut orders = BufReader::new(&broker);
    loop {
        let mut has_order = wait(&broker, &keepers)?;
        // Before the orders, so that a broker that resumes after a pause cannot defend what it has lost.
        keepers.iter_mut().for_each(|keeper| keeper.maintain(now()));
        while has_order {
            let mut line = String::new();
            if (&mut orders).take(ORDER_BYTES_MAX).read_line(&mut line)? == 0 {
                return Ok(());
            }
            let (own, order): (IpAddr, Order) = serde_json::from_str(&line)?;
            let keeper = keepers.iter_mut().find(|keeper| keeper.scope.own == own);
            keeper
                .ok_or_else(|| io::Error::other(format!("{own} is not configured")))?
                .execute(&order, now());
            has_order = orders.buffer().contains(&b'\n');
        }
        keepers.iter_mut().try_for_each(|keeper| report(&broker, keeper))?;
    }
}

/// Waits for input, and returns whether the broker has sent any.
fn wait(broker: &UnixStream, keepers: &[Keeper]) -> io::Result<bool> {
    let sockets = [broker.as_fd()].into_iter().chain(keepers.iter().filter_map(Keeper::socket));
    let mut sockets: Vec<_> = sockets.map(|socket| PollFd::new(socket, PollFlags::POLLIN)).collect();
    match poll(&mut sockets, POLL_TIMEOUT_MS) {
        Ok(_) | Err(Errno::EINTR) => Ok(sockets[0].any().unwrap_or(true)),
        Err(error) => Err(error.into()),
    }
}

/// Keeps the events for which a paused broker has no room. The kernel never splits a write of this size.
fn report(broker: &UnixStream, keeper: &mut Keeper) -> io::Result<()> {
    while let Some(event) = keeper.events.front() {
        let line = serde_json::to_string(&(keeper.scope.own, event))? + "\n";
        if send(broker.as_raw_fd(), line.as_bytes(), MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL).is_err()
        {
            break;
        }
        keeper.events.pop_front();
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "address lifetimes follow the kernel's clock")]
fn now() -> Instant {
    Instant::now()
}

//! Requests from a broker to the client, and their responses.

use quorate_protocol::remoting::Command;

use super::Session;
use crate::socket::Frame;

/// Requests of brokers that may await the client's response.
const CALLBACKS_MAX: usize = 4096;

impl Session {
    /// Passes a broker's request to the client.
    pub(super) fn relay_callback(&mut self, link: u64, mut frame: Frame) {
        let sequence = self.next_sequence();
        let Some(client) = &mut self.client else { return };
        if frame.command.is_oneway() {
            return client.push(frame.bytes);
        }
        if self.callbacks.len() == CALLBACKS_MAX {
            self.callbacks.pop_first();
        }
        self.callbacks.insert(sequence, (link, frame.command.opaque));
        frame.command.opaque = opaque_of(sequence);
        client.push_edited(frame);
    }

    pub(super) fn answer_callback(&mut self, response: Command) {
        let sequence = self.callbacks.keys().rev().find(|sequence| opaque_of(**sequence) == response.opaque);
        let Some((id, opaque)) = sequence.copied().and_then(|sequence| self.callbacks.remove(&sequence))
        else {
            return;
        };
        if let Some(link) = self.links.iter_mut().find(|link| link.id == id) {
            link.socket.push_command(&Command { opaque, ..response });
        }
    }
}

fn opaque_of(sequence: u64) -> i32 {
    i32::try_from(sequence % (1 << 31)).expect("31 bits fit")
}

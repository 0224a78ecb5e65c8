//! Makes commands of a snapshot of slots, beside the bus core's thread: another node executes them.

use crate::base::ids::CoreId;
use crate::cores::wake::Waker;
use crate::data::key::KeyHasher;
use crate::data::rdb::rewrite::Rewriter;
use crate::data::rdb::write;
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};

/// A part of a core's share of the snapshot, or the commands that it became.
pub struct Part {
    /// Whose share.
    pub core: CoreId,
    /// Records, then commands.
    pub bytes: Vec<u8>,
    /// Whether it is the core's last.
    pub is_last: bool,
}

/// The bus core's end. When it is dropped, the thread ends.
pub struct SlotRewriter {
    parts: Sender<Part>,
    commands: Receiver<Result<Part, String>>,
}

impl SlotRewriter {
    /// Starts the thread, which rings `waker` when there are commands.
    ///
    /// # Errors
    /// When there is no thread to be had.
    pub fn start(cores: usize, hasher: KeyHasher, waker: Waker) -> io::Result<SlotRewriter> {
        let (parts, incoming) = channel::<Part>();
        let (outgoing, commands) = channel();
        std::thread::Builder::new().name("slots".into()).spawn(move || {
            // A record may go on in the next part of its core: each has its own.
            let mut rewriters: Vec<Rewriter> = (0..cores).map(|_| begin(hasher)).collect();
            while let Ok(Part { core, bytes, is_last }) = incoming.recv() {
                // Commands are longer than records.
                let mut commands = Vec::with_capacity(2 * bytes.len());
                let rewritten = match rewriters.get_mut(core.index()) {
                    Some(rewriter) => {
                        rewriter.begin_anew();
                        rewriter.push(bytes, &mut commands).map_err(|error| error.to_string())
                    }
                    None => Err("there is no such core".to_owned()),
                };
                if outgoing.send(rewritten.map(|()| Part { core, bytes: commands, is_last })).is_err() {
                    return;
                }
                waker.ring();
            }
        })?;
        Ok(SlotRewriter { parts, commands })
    }

    /// Has this part rewritten.
    pub fn push(&self, part: Part) {
        // A thread that is gone has said why.
        let _ = self.parts.send(part);
    }

    /// Returns the next commands, if there are any.
    pub fn next(&self) -> Option<Result<Part, String>> {
        self.commands.try_recv().ok()
    }
}

fn begin(hasher: KeyHasher) -> Rewriter {
    let (mut rewriter, mut header) = (Rewriter::new(hasher), Vec::new());
    write::header(&mut header, 0);
    // There is nothing in a header that could fail; what follows would.
    let _ = rewriter.push(header, &mut Vec::new());
    rewriter
}

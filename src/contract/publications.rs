//! Published messages, batched for another core or another node.

/// One message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published<'a> {
    /// Whether it is for a shard channel.
    pub sharded: bool,
    /// The channel.
    pub channel: &'a [u8],
    /// The payload.
    pub message: &'a [u8],
}

/// An encoded sequence of messages. Each message consists of a flag byte (1 for a shard channel, otherwise 0), the channel
/// length and the payload length as big-endian 32-bit integers, the channel, and the payload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publications(Vec<u8>);

impl Publications {
    /// Parses a batch received from another node. Returns `None` if it is malformed.
    pub fn parse(bytes: &[u8]) -> Option<Publications> {
        let mut rest = bytes;
        while !rest.is_empty() {
            take_first(&mut rest)?;
        }
        Some(Publications(bytes.to_vec()))
    }

    /// Returns the encoded form.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Adds a message whose channel and payload are each shorter than 4 GiB.
    pub fn push(&mut self, Published { sharded, channel, message }: Published<'_>) {
        let [one, other] =
            [channel, message].map(|part| u32::try_from(part.len()).expect("arguments are bounded").to_be_bytes());
        self.0.reserve(9 + channel.len() + message.len());
        [&[sharded.into()][..], &one, &other, channel, message]
            .into_iter()
            .for_each(|part| self.0.extend_from_slice(part));
    }

    /// Merges consecutive batches as long as the merged batch has at most `limit` bytes.
    pub fn coalesce(mut batches: Vec<Publications>, limit: usize) -> Vec<Publications> {
        batches.dedup_by(|next, last| {
            let fits = last.0.len() + next.0.len() <= limit;
            if fits {
                last.0.append(&mut next.0);
            }
            fits
        });
        batches
    }

    /// Returns the messages.
    pub fn iter(&self) -> impl Iterator<Item = Published<'_>> {
        self.iter_in(0..self.0.len())
    }

    /// Returns the messages in a range of the encoded form, which must start at a message.
    #[doc(hidden)]
    pub fn iter_in(&self, bytes: std::ops::Range<usize>) -> impl Iterator<Item = Published<'_>> {
        let mut rest = &self.0[bytes];
        std::iter::from_fn(move || take_first(&mut rest))
    }
}

impl<'a> FromIterator<Published<'a>> for Publications {
    fn from_iter<I: IntoIterator<Item = Published<'a>>>(messages: I) -> Publications {
        let mut all = Publications::default();
        messages.into_iter().for_each(|message| all.push(message));
        all
    }
}

fn take_first<'a>(rest: &mut &'a [u8]) -> Option<Published<'a>> {
    let sharded = *rest.split_off_first().filter(|flag| **flag <= 1)? == 1;
    let mut length = || Some(u32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?) as usize);
    let (channel, message) = (length()?, length()?);
    Some(Published { sharded, channel: rest.split_off(..channel)?, message: rest.split_off(..message)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_messages_parse() {
        let messages = [
            Published { sharded: true, channel: b"c", message: b"" },
            Published { sharded: false, channel: b"", message: b"mm" },
        ];
        let bytes = Publications::from_iter(messages).0;
        assert_eq!(bytes, b"\x01\0\0\0\x01\0\0\0\0c\0\0\0\0\0\0\0\0\x02mm");
        assert!(Publications::parse(&bytes).unwrap().iter().eq(messages));
        assert!((0..bytes.len()).filter(|end| Publications::parse(&bytes[..*end]).is_some()).eq([0, 10]));
    }
}

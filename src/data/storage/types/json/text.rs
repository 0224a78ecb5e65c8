//! Scans and edits canonical JSON text.

use super::{Edit, Member, Node};
use wide::u8x16;

const BLOCK: usize = 16;

/// Loads `BLOCK` bytes starting at `at`. Bytes past the end of `text` read as zero.
#[inline(always)]
fn block_at(text: &[u8], at: usize) -> u8x16 {
    let rest = &text[at..];
    u8x16::from_array(match (rest.first_chunk(), text.last_chunk()) {
        (Some(block), _) => *block,
        (None, Some(last)) => (u128::from_le_bytes(*last) >> (8 * (BLOCK - rest.len()))).to_le_bytes(),
        (None, None) => rest.iter().rfold(0, |block, byte| block << 8 | u128::from(*byte)).to_le_bytes(),
    })
}

/// Returns a bit mask of the positions in `block` that hold `byte`.
#[inline(always)]
fn mask(block: u8x16, byte: u8) -> u32 {
    block.simd_eq(u8x16::splat(byte)).to_bitmask()
}

/// Returns the position after the string that starts at `start`.
#[inline(always)]
fn string_end(text: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    loop {
        let block = block_at(text, at);
        let special = mask(block, b'"') | mask(block, b'\\');
        if special == 0 {
            at += BLOCK;
            continue;
        }
        at += special.trailing_zeros() as usize;
        if text[at] == b'"' {
            return at + 1;
        }
        at += 2;
    }
}

/// Returns the number of bytes by which decoding its escapes would shorten `text`.
pub fn escape_overhead(text: &[u8]) -> usize {
    const ODD: u64 = 0xAAAA_AAAA_AAAA_AAAA;
    let Some(start) = memchr::memchr(b'\\', text) else { return 0 };
    // `carry` is 1 if the previous 64 bytes ended with the start of an escape.
    let (mut overhead, mut carry) = (0, 0);
    for at in (start..text.len()).step_by(4 * BLOCK) {
        let (mut backslashes, mut letters) = (0, 0);
        for offset in (0..4 * BLOCK).step_by(BLOCK).take_while(|offset| at + offset < text.len()) {
            let block = block_at(text, at + offset);
            backslashes |= u64::from(mask(block, b'\\')) << offset;
            letters |= u64::from(mask(block, b'u')) << offset;
        }
        // In a run of backslashes, every other one starts an escape. The subtraction finds those, and marks the byte after a run
        // of odd length. Source: simdjson's `json_escape_scanner`.
        let candidates = backslashes & !carry;
        let marked = (candidates << 1 | ODD).wrapping_sub(candidates) ^ ODD;
        let escaped = marked ^ (backslashes | carry);
        carry = (marked & backslashes) >> 63;
        // Each escape of canonical text stands for one byte, and takes two, or six with `u`.
        overhead += (escaped.count_ones() + 4 * (escaped & letters).count_ones()) as usize;
    }
    overhead
}

/// Returns the position after the container that starts at `at`, or `None` if `text` ends inside the container.
pub fn container_end(text: &[u8], at: usize) -> Option<usize> {
    scan_container(text, at, |_| ())
}

/// Counts the commas between the members of a container.
pub fn commas(text: &[u8]) -> usize {
    let mut count = 0;
    scan_container(text, 0, |commas| count += commas.count_ones() as usize);
    count
}

/// Finds the end of a container, and passes the commas between its members to `visit` as bit masks.
#[inline(always)]
fn scan_container(text: &[u8], mut at: usize, mut visit: impl FnMut(u32)) -> Option<usize> {
    // `carry` has all bits set while a string continues from the previous block.
    let (mut depth, mut carry) = (0_usize, 0);
    while at < text.len() {
        let block = block_at(text, at);
        // A block is examined up to its first escape sequence, which is then skipped.
        let length = (mask(block, b'\\') | 1 << BLOCK).trailing_zeros() as usize;
        let examined = (1 << length) - 1;
        let mut in_string = mask(block, b'"') & examined;
        for shift in [1, 2, 4, 8] {
            in_string ^= in_string << shift;
        }
        in_string ^= carry;
        // Setting this bit turns square brackets into braces.
        let folded = block | u8x16::splat(0x20);
        let opening = mask(folded, b'{');
        let mut brackets = (opening | mask(folded, b'}')) & examined & !in_string;
        let mut commas = mask(block, b',') & examined & !in_string;
        while brackets != 0 {
            let index = brackets.trailing_zeros();
            let before = commas & ((1 << index) - 1);
            commas ^= before;
            if depth == 1 {
                visit(before);
            }
            depth = if opening >> index & 1 == 1 { depth + 1 } else { depth - 1 };
            if depth == 0 {
                return Some(at + index as usize + 1);
            }
            brackets &= brackets - 1;
        }
        if depth == 1 {
            visit(commas);
        }
        carry = (in_string >> (BLOCK - 1) & 1).wrapping_neg();
        at += if length == BLOCK { BLOCK } else { length + 2 };
    }
    None
}

/// Returns the position after the value that starts at `start`.
#[inline(always)]
pub fn value_end(text: &[u8], start: usize) -> usize {
    match text[start] {
        b'"' => string_end(text, start),
        b'[' | b'{' => container_end(text, start).expect("the text is valid"),
        _ => start + text[start..].iter().take_while(|byte| !matches!(byte, b',' | b']' | b'}')).count(),
    }
}

/// Returns the position of the value in the member that starts at `start`.
#[inline(always)]
pub fn label_end(text: &[u8], start: usize, is_object: bool) -> usize {
    if is_object { string_end(text, start) + 1 } else { start }
}

/// Iterates over the members of a value.
#[inline]
pub fn members(text: &[u8]) -> impl Iterator<Item = Member<'_>> {
    let mut next = if matches!(text[0], b'[' | b'{') { 1 } else { text.len() };
    std::iter::from_fn(move || {
        if next + 1 >= text.len() {
            return None;
        }
        let middle = label_end(text, next, text[0] == b'{');
        let end = value_end(text, middle);
        let start = std::mem::replace(&mut next, end + 1);
        Some(Member { label: &text[start..middle], value: Node::Text(&text[middle..end]) })
    })
}

/// Returns `label` followed by a copy of `text` in which `edit` has been applied to the value at `address`.
pub fn edited(label: &[u8], text: &[u8], address: &[u32], edit: &Edit<'_>) -> Vec<u8> {
    let Some(Node::Text(target)) = Node::Text(text).at(address) else { unreachable!("the address is valid") };
    let (before, rest) = text.split_at(target.as_ptr().addr() - text.as_ptr().addr());
    let mut out = Vec::with_capacity(label.len() + text.len() + 64);
    out.extend_from_slice(label);
    out.extend_from_slice(before);
    match edit {
        Edit::Replace(value) => value.write(&mut out),
        Edit::Append(added) => {
            out.extend_from_slice(&target[..target.len() - 1]);
            for (index, member) in added.iter().enumerate() {
                if index > 0 || target.len() > 2 {
                    out.push(b',');
                }
                member.write(&mut out);
            }
            out.extend(target.last());
        }
        Edit::Remove(indexes) => {
            out.push(target[0]);
            for (_, member) in
                members(target).enumerate().filter(|(index, _)| indexes.binary_search_by(|it| index.cmp(it)).is_err())
            {
                member.write(&mut out);
                out.push(b',');
            }
            out.pop_if(|last| *last == b',');
            out.extend(target.last());
        }
        Edit::Splice(range, inserted) => {
            // Sizes include a separator after each member.
            let mut sizes = members(target).map(|member| member.label.len() + member.value.size() + 1);
            let start = 1 + sizes.by_ref().take(range.start).sum::<usize>();
            let end = start + sizes.take(range.len()).sum::<usize>();
            out.extend_from_slice(&target[..start - 1]);
            let mut separator = if start == 1 { target[0] } else { b',' };
            let tail = target.get(end..target.len() - 1).filter(|tail| !tail.is_empty());
            for member in inserted.iter().copied().chain(tail.map(|tail| Member::element(Node::Text(tail)))) {
                out.push(std::mem::replace(&mut separator, b','));
                member.write(&mut out);
            }
            out.extend((separator != b',').then_some(separator));
            out.extend(target.last());
        }
    }
    out.extend_from_slice(&rest[target.len()..]);
    out
}

//! A query works on one *window* of consecutive document IDs at a time, which bounds each of its operations.

/// Identifies a document within one index of one store. A key keeps its ID for as long as clients can see it.
pub(crate) type DocId = u32;

/// The IDs in a window.
pub(crate) const WINDOW: u32 = 4096;

/// A set of the documents of one window.
#[derive(Clone)]
pub(crate) struct Bits([u64; WINDOW as usize / 64]);

impl Bits {
    pub const EMPTY: Bits = Bits([0; _]);

    fn place(doc: DocId) -> (usize, u64) {
        ((doc % WINDOW / 64) as usize, 1 << (doc % 64))
    }

    #[inline]
    pub fn insert(&mut self, doc: DocId) {
        let (word, bit) = Bits::place(doc);
        self.0[word] |= bit;
    }

    /// Inserts many documents. It builds each word in a register, because updates in memory would wait for each other.
    pub fn insert_ascending(&mut self, docs: &[DocId]) {
        let (mut new, mut last, mut value) = (Bits::EMPTY, 0, 0);
        for doc in docs {
            let (word, bit) = Bits::place(*doc);
            value = std::hint::select_unpredictable(word == last, value, 0) | bit;
            new.0[word] = value;
            last = word;
        }
        self.combine(&new, |old, new| old | new);
    }

    pub fn has(&self, doc: DocId) -> bool {
        let (word, bit) = Bits::place(doc);
        self.0[word] & bit != 0
    }

    pub fn remove(&mut self, doc: DocId) {
        let (word, bit) = Bits::place(doc);
        self.0[word] &= !bit;
    }

    /// Removes the documents before `doc`.
    pub fn start_at(&mut self, doc: DocId) {
        let (word, bit) = Bits::place(doc);
        self.0[..word].fill(0);
        self.0[word] &= !(bit - 1);
    }

    /// Removes the documents from `doc` on.
    pub fn end_at(&mut self, doc: DocId) {
        let (word, bit) = Bits::place(doc);
        self.0[word] &= bit - 1;
        self.0[word + 1..].fill(0);
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().fold(0, |all, word| all | word) == 0
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Replaces each word with its combination with the same word of `other`.
    pub fn combine(&mut self, other: &Bits, combine: impl Fn(u64, u64) -> u64) {
        for (word, other) in self.0.iter_mut().zip(&other.0) {
            *word = combine(*word, *other);
        }
    }

    /// Replaces the contents of `docs` with the documents, in ascending order. The window begins at `start`.
    pub fn list(&self, start: DocId, docs: &mut Vec<DocId>) {
        list(&self.0, start, docs);
    }

    /// Returns one word for each 64 documents.
    pub fn words(&mut self) -> &mut [u64] {
        &mut self.0
    }
}

/// Like [`Bits::list`], for some of its words.
pub(crate) fn list(words: &[u64], start: DocId, docs: &mut Vec<DocId>) {
    docs.clear();
    for (index, mut word) in words.iter().copied().enumerate() {
        while word != 0 {
            docs.push(start + index as u32 * 64 + word.trailing_zeros());
            word &= word - 1;
        }
    }
}

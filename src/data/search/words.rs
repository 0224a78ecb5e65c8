//! Splits text into words and tags, and stems words.

use crate::args::{self, error, shown, unsupported};
use crate::limits::MAX_STEMMED_LENGTH;
use coreslot_resp::Error;
use frostem::{Algorithm, Stemmer};
use smallvec::SmallVec;

/// The bytes of the shortest word that is stemmed in a document. In a query, shorter ones are stemmed too.
pub const MIN_STEMMED_LENGTH: usize = 4;

/// Appends the Unicode lower case of `text`. Bytes that are not UTF-8 stay as they are.
pub fn fold(text: &[u8], out: &mut Vec<u8>) {
    if text.is_ascii() {
        out.extend(text.iter().map(u8::to_ascii_lowercase));
        return;
    }
    for chunk in text.utf8_chunks() {
        // Unlike `str::to_lowercase`, this ignores a letter's place in its word, so a prefix folds like the whole.
        for letter in chunk.valid().chars().flat_map(char::to_lowercase) {
            out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
        }
        out.extend_from_slice(chunk.invalid());
    }
}

/// Returns whether C's `isspace` accepts `byte`.
pub(crate) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// The role of a byte in a text.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Letter,
    Separator,
    Escape,
    /// Is dropped without ending the word. As in Redis, that includes line breaks.
    Control,
}

const CLASSES: [Class; 256] = {
    let mut classes = [Class::Letter; 256];
    let mut index = 0;
    while index < 128 {
        classes[index] = match index as u8 {
            b'_' => Class::Letter,
            b'\\' => Class::Escape,
            b' ' | b'\t' => Class::Separator,
            byte if byte.is_ascii_punctuation() => Class::Separator,
            byte if byte.is_ascii_control() => Class::Control,
            _ => Class::Letter,
        };
        index += 1;
    }
    classes
};

/// The words of a text, in lower case. Blanks and ASCII punctuation other than `_` separate them, unless a backslash
/// precedes. Stop words are included.
pub struct Words<'t> {
    text: &'t [u8],
    offset: usize,
}

impl<'t> Words<'t> {
    pub fn new(text: &'t [u8]) -> Words<'t> {
        Words { text, offset: 0 }
    }

    /// Returns the number of bytes read. The rest of the text has exactly the remaining words.
    pub fn offset(&self) -> usize {
        self.offset
    }

    /// Replaces the contents of `word` with the next word, which is never empty. Returns false at the end.
    pub fn next(&mut self, word: &mut Vec<u8>) -> bool {
        word.clear();
        while let Some(&byte) = self.text.get(self.offset) {
            let rest = &self.text[self.offset..];
            let mut length = 1;
            match CLASSES[usize::from(byte)] {
                Class::Letter => {
                    length = rest.iter().take_while(|&&byte| CLASSES[usize::from(byte)] == Class::Letter).count();
                    word.extend(rest[..length].iter().map(u8::to_ascii_lowercase));
                }
                Class::Escape => {
                    length = rest.len().min(2);
                    word.extend(rest.get(1).filter(|byte| !byte.is_ascii_control()).map(u8::to_ascii_lowercase));
                }
                Class::Separator if !word.is_empty() => break,
                Class::Separator | Class::Control => {}
            }
            self.offset += length;
        }
        if !word.is_ascii() {
            let unfolded = SmallVec::<[u8; 64]>::from_slice(word);
            word.clear();
            fold(&unfolded, word);
        }
        !word.is_empty()
    }
}

/// Visits the tags of a value, with repeats. With a separator they are trimmed; without one the value is a single tag.
pub fn tags(
    text: &[u8],
    separator: Option<u8>,
    is_case_sensitive: bool,
    keeps_empty: bool,
    mut visit: impl FnMut(&[u8]),
) {
    let mut folded = Vec::new();
    for part in text.split(|&byte| Some(byte) == separator) {
        let tag = if separator.is_some() { trim(part) } else { part };
        if tag.is_empty() && !keeps_empty {
            continue;
        }
        if is_case_sensitive || tag.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
            visit(tag);
        } else {
            folded.clear();
            fold(tag, &mut folded);
            visit(&folded);
        }
    }
}

fn trim(text: &[u8]) -> &[u8] {
    let text = &text[text.iter().take_while(|&&byte| is_space(byte)).count()..];
    &text[..text.len() - text.iter().rev().take_while(|&&byte| is_space(byte)).count()]
}

/// The words that are left out of an index and its queries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopWords {
    /// Sorted, and in lower case.
    words: Vec<Box<[u8]>>,
    /// Has a bit for the first byte and the length of each word, which rules out most others without a search.
    shapes: [u16; 32],
    is_default: bool,
}

const DEFAULT_STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the their \
                                  then there these they this to was will with";

impl Default for StopWords {
    fn default() -> StopWords {
        StopWords { is_default: true, ..StopWords::new(DEFAULT_STOP_WORDS.split(' ').map(str::as_bytes)) }
    }
}

impl StopWords {
    pub fn new<'w>(given: impl IntoIterator<Item = &'w [u8]>) -> StopWords {
        let mut words: Vec<Box<[u8]>> = Vec::new();
        let mut shapes = [0; 32];
        for word in given {
            let mut folded = Vec::new();
            fold(word, &mut folded);
            if let Some((index, bit)) = shape(&folded) {
                shapes[index] |= bit;
                words.push(folded.into());
            }
        }
        words.sort_unstable();
        words.dedup();
        StopWords { words, shapes, is_default: false }
    }

    /// Returns whether `word`, which is in lower case, is a stop word.
    #[inline]
    pub fn contains(&self, word: &[u8]) -> bool {
        shape(word).is_some_and(|(index, bit)| self.shapes[index] & bit != 0)
            && self.words.binary_search_by(|other| other.iter().cmp(word)).is_ok()
    }

    /// Returns the words, unless the definition left them at the default.
    pub fn custom(&self) -> Option<&[Box<[u8]>]> {
        (!self.is_default).then_some(&self.words)
    }
}

#[inline]
fn shape(word: &[u8]) -> Option<(usize, u16)> {
    word.first().map(|first| (usize::from(first % 32), 1 << (word.len() % 16)))
}

/// A language that has a Snowball stemmer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Language(u8);

/// The languages that Redis knows, in the order of their numbers in its files.
const LANGUAGES: [(&str, Option<Algorithm>); 30] = [
    ("english", Some(Algorithm::English)),
    ("arabic", Some(Algorithm::Arabic)),
    ("basque", Some(Algorithm::Basque)),
    ("catalan", Some(Algorithm::Catalan)),
    ("chinese", None),
    ("danish", Some(Algorithm::Danish)),
    ("dutch", Some(Algorithm::DutchPorter)),
    ("finnish", Some(Algorithm::Finnish)),
    ("french", Some(Algorithm::French)),
    ("german", Some(Algorithm::German)),
    ("greek", Some(Algorithm::Greek)),
    ("hindi", Some(Algorithm::Hindi)),
    ("hungarian", Some(Algorithm::Hungarian)),
    ("italian", Some(Algorithm::Italian)),
    ("indonesian", Some(Algorithm::Indonesian)),
    ("irish", Some(Algorithm::Irish)),
    ("lithuanian", Some(Algorithm::Lithuanian)),
    ("nepali", Some(Algorithm::Nepali)),
    ("norwegian", Some(Algorithm::Norwegian)),
    ("portuguese", Some(Algorithm::Portuguese)),
    ("romanian", Some(Algorithm::Romanian)),
    ("russian", Some(Algorithm::Russian)),
    ("spanish", Some(Algorithm::Spanish)),
    ("swedish", Some(Algorithm::Swedish)),
    ("tamil", Some(Algorithm::Tamil)),
    ("turkish", Some(Algorithm::Turkish)),
    ("armenian", Some(Algorithm::Armenian)),
    ("serbian", Some(Algorithm::Serbian)),
    ("yiddish", Some(Algorithm::Yiddish)),
    ("tagalog", None),
];

impl Language {
    pub const ENGLISH: Language = Language(0);

    /// Parses the argument of `LANGUAGE`.
    pub fn parse(name: &[u8]) -> Result<Language, Error> {
        let Some(number) = LANGUAGES.iter().position(|(known, _)| args::is(name, known)) else {
            return Err(error(format_args!("Invalid language `{}`: use a name such as english", shown(name))));
        };
        match LANGUAGES[number] {
            (_, Some(_)) => Ok(Language(number as u8)),
            (name, None) => Err(unsupported(format_args!("LANGUAGE {name}"))),
        }
    }

    /// Returns the name of the language that has `number` in Redis's files.
    pub(crate) fn name_in_redis(number: u64) -> Option<&'static str> {
        LANGUAGES.get(usize::try_from(number).ok()?).map(|(name, _)| *name)
    }

    pub fn name(self) -> &'static str {
        LANGUAGES[usize::from(self.0)].0
    }

    /// Returns the stem of a word in lower case, or `None` if it is its own stem or cannot be stemmed.
    pub fn stem(self, word: &[u8]) -> Option<Box<[u8]>> {
        if word.len() > MAX_STEMMED_LENGTH {
            return None;
        }
        let (_, algorithm) = LANGUAGES[usize::from(self.0)];
        let stem = Stemmer::new(algorithm?).stem(std::str::from_utf8(word).ok()?);
        (!stem.is_empty() && stem.as_bytes() != word).then(|| stem.as_bytes().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn words(text: &[u8]) -> Vec<Vec<u8>> {
        let mut source = Words::new(text);
        let mut word = Vec::new();
        std::iter::from_fn(|| source.next(&mut word).then(|| word.clone())).collect()
    }

    fn joined_tags(text: &str, separator: Option<u8>, is_case_sensitive: bool, keeps_empty: bool) -> String {
        let mut joined = String::new();
        tags(text.as_bytes(), separator, is_case_sensitive, keeps_empty, |tag| {
            joined += &format!("<{}>", String::from_utf8_lossy(tag));
        });
        joined
    }

    #[test]
    fn words_are_split_unescaped_and_folded() {
        let text = "  The well-known\tÜBER_x, a\\-B\\\\ c\\ d line\nbreak ΟΔΟΣ $5.0\\";
        let expected = "the|well|known|über_x|a-b\\|c d|linebreak|οδοσ|5|0";
        assert_eq!(String::from_utf8(words(text.as_bytes()).join(&b'|')).unwrap(), expected);
        assert_eq!(words(b"A\xff\xc3\x89"), [b"a\xff\xc3\xa9"]);
        assert!(words(b" .\n").is_empty());
    }

    #[test]
    fn tags_are_trimmed_only_with_a_separator() {
        assert_eq!(joined_tags(" Red ,, dark Blue\n,É", Some(b','), false, false), "<red><dark blue><é>");
        assert_eq!(joined_tags("A| |", Some(b'|'), true, true), "<A><><>");
        assert_eq!(joined_tags(" A,b ", None, false, false), "< a,b >");
        assert_eq!(joined_tags("", None, false, false), "");
        assert_eq!(joined_tags("", Some(b','), false, true), "<>");
    }

    #[test]
    fn stop_words_replace_the_default() {
        assert!(StopWords::default().contains(b"their"));
        assert!(!StopWords::default().contains(b"thief"));
        let custom = StopWords::new(["Über".as_bytes(), b""]);
        assert!(custom.contains("über".as_bytes()));
        assert!(!custom.contains(b"the"));
        assert!(!custom.contains(b""));
    }

    #[test]
    fn stems_depend_on_the_language() {
        assert_eq!(Language::ENGLISH.stem(b"studies").as_deref(), Some(b"studi".as_slice()));
        assert_eq!(Language::ENGLISH.stem(b"walk"), None);
        assert_eq!(Language::ENGLISH.stem(b"\xffwalks"), None);
        assert_eq!(Language::ENGLISH.stem(b"kindern"), None);
        assert_eq!(Language::parse(b"German").unwrap().stem(b"kindern").as_deref(), Some(b"kind".as_slice()));
    }

    proptest! {
        #[test]
        fn splitting_can_restart_at_any_offset(text in r"[aÉ \\\n.-]{0,12}") {
            let mut rest = text.as_bytes();
            let mut restarted = Vec::new();
            loop {
                let mut source = Words::new(rest);
                let mut word = Vec::new();
                if !source.next(&mut word) {
                    break;
                }
                restarted.push(word);
                rest = &rest[source.offset()..];
            }
            prop_assert_eq!(restarted, words(text.as_bytes()));
        }

        #[test]
        fn every_stemmer_accepts_any_word(word in r"\PC{0,8}|[a-zäçéığа-яα-ωա-ֆא-תء-يऀ-ॿஂ-்']{0,12}") {
            for number in 0..LANGUAGES.len() as u8 {
                prop_assert_ne!(Language(number).stem(word.as_bytes()), Some(word.as_bytes().into()));
            }
        }
    }
}

//! Case folding and word splitting. Their results are stored, so changing them needs a new [`UNICODE`].

use icu_casemap::CaseMapper;
use icu_normalizer::{ComposingNormalizer, DecomposingNormalizer};
use icu_properties::props::{
    DefaultIgnorableCodePoint, GeneralCategory, GeneralCategoryGroup, Script,
};
use icu_properties::{CodePointMapData, CodePointSetData};
use unicode_segmentation::UnicodeSegmentation;

use super::rules::Rules;

/// The version of Unicode that these rules follow. Each index records the one that it was built with.
pub(super) const UNICODE: &str = "17.0";

/// Removes differences of case and of Unicode form.
pub fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    // Normalization can produce capitals, and folding can undo normalization.
    let nfkc = ComposingNormalizer::new_nfkc();
    nfkc.normalize(&CaseMapper::new().fold_string(&nfkc.normalize(text))).into_owned()
}

/// The way in which a field compares text.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Folding {
    pub(super) rules: Rules,
    pub(super) ignores_accents: bool,
}

impl Folding {
    /// Under all rules, a plain `fold` field equals `kvdb.fold`: scripts use that to count by the indexed value.
    pub(super) fn fold(self, text: &str) -> String {
        if self.ignores_accents { self.fold_visible(text) } else { fold(text) }
    }

    fn fold_visible(self, text: &str) -> String {
        if self.rules == Rules::First || text.is_ascii() {
            return fold(text);
        }
        let invisible = CodePointSetData::new::<DefaultIgnorableCodePoint>();
        // The Turkish İ folds to an i with a second dot.
        let folded = fold(&text.replace(|c| invisible.contains(c), "")).replace("i\u{307}", "i");
        if self.ignores_accents { without_accents(&folded) } else { folded }
    }

    /// The folded words of a text, by Unicode's word boundaries. Each Chinese character is a word.
    pub(super) fn words(self, text: &str) -> Vec<String> {
        let folded = match self.rules == Rules::First || text.is_ascii() {
            true => fold(text),
            false => self.fold_visible(&with_separate_symbols(text)),
        };
        // Unicode keeps `config.toml`, `user_id` and `kim's` whole, but people search for their parts.
        let is_separator = |c: char| c.is_ascii_punctuation() || c == '’';
        folded.split(is_separator).flat_map(str::unicode_words).map(str::to_owned).collect()
    }
}

fn category(c: char) -> GeneralCategory {
    CodePointMapData::<GeneralCategory>::new().get(c)
}

/// Folding turns symbols such as ™ into letters, and removes the invisible space that separates Thai and Khmer words.
fn with_separate_symbols(text: &str) -> String {
    let mut separate = String::with_capacity(text.len());
    for c in text.chars() {
        match c == '\u{200b}' || GeneralCategoryGroup::Symbol.contains(category(c)) {
            true => separate.extend([' ', c, ' ']),
            false => separate.push(c),
        }
    }
    separate
}

/// Removes the marks that people omit when they type. In other scripts, marks make different letters, as in й, が and कु.
fn without_accents(folded: &str) -> String {
    let (mut plain, mut drops_marks) = (String::with_capacity(folded.len()), false);
    for c in DecomposingNormalizer::new_nfd().normalize(folded).chars() {
        if category(c) == GeneralCategory::NonspacingMark {
            plain.extend((!drops_marks).then_some(c));
            continue;
        }
        let script = CodePointMapData::<Script>::new().get(c);
        // Russian is usually written without the dots of ё.
        drops_marks = c == '\u{435}'
            || [Script::Latin, Script::Greek, Script::Hebrew, Script::Arabic].contains(&script);
        // Unicode does not decompose these letters.
        match c {
            'æ' => plain.push_str("ae"),
            'œ' => plain.push_str("oe"),
            'þ' => plain.push_str("th"),
            'đ' | 'ð' => plain.push('d'),
            'ħ' => plain.push('h'),
            'ı' => plain.push('i'),
            'ł' => plain.push('l'),
            'ø' => plain.push('o'),
            c => plain.push(c),
        }
    }
    ComposingNormalizer::new_nfc().normalize(&plain).into_owned()
}

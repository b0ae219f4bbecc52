//! Case folding and word splitting. Their results are stored, so changing them needs a new [`UNICODE`].

use icu_casemap::CaseMapper;
use icu_normalizer::ComposingNormalizer;
use unicode_segmentation::UnicodeSegmentation;

/// The version of Unicode that these rules follow. Each index records the one that it was built with.
pub(super) const UNICODE: &str = "17.0";

/// Removes differences of case and of Unicode form.
#[must_use]
pub fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    // Normalization can produce capitals, and folding can undo normalization.
    let nfkc = ComposingNormalizer::new_nfkc();
    nfkc.normalize(&CaseMapper::new().fold_string(&nfkc.normalize(text))).into_owned()
}

/// The folded words of a text, by Unicode's word boundaries. Each Chinese character is a word.
pub(super) fn words(text: &str) -> Vec<String> {
    // Unicode keeps `config.toml`, `user_id` and `kim's` whole, but people search for their parts.
    let is_separator = |c: char| c.is_ascii_punctuation() || c == '’';
    fold(text).split(is_separator).flat_map(str::unicode_words).map(str::to_owned).collect()
}

//! The frame of a page, its sections and its tables.

use maud::{DOCTYPE, Html, ToHtml, html};

/// The style of both pages.
const STYLE: &str = include_str!("style.css");

/// Text as markup. maud escapes it, as it does every text in `html!`.
pub(super) fn text(text: impl ToHtml) -> Html {
    html! { (text) }
}

/// Text of any length that may break in any place.
pub(super) fn long(text: &str) -> Html {
    html! { span.long { (text) } }
}

/// A table. A column whose head begins with `#` holds figures, and is set to the right.
pub(super) struct Table {
    heads: Vec<(String, Option<&'static str>)>,
    rows: Vec<Html>,
}

impl Table {
    pub(super) fn new(heads: &[&str]) -> Self {
        let head = |head: &&str| match head.strip_prefix('#') {
            Some(head) => (head.to_owned(), Some("figure")),
            None => ((*head).to_owned(), None),
        };
        Table { heads: heads.iter().map(head).collect(), rows: Vec::new() }
    }

    /// Adds a row: a cell for each head.
    pub(super) fn row(&mut self, cells: impl IntoIterator<Item = Html>) {
        self.row_of(None, cells);
    }

    /// Adds a row with a class.
    pub(super) fn row_of(&mut self, class: Option<&str>, cells: impl IntoIterator<Item = Html>) {
        let cells = cells.into_iter().zip(&self.heads);
        self.rows.push(html! {
            tr class=[class] {
                @for (cell, (_, class)) in cells { td class=[class] { (cell) } }
            }
        });
    }

    /// The table, in a box that scrolls if it is too wide; or `none` if it has no row.
    pub(super) fn html(self, none: &str) -> Html {
        if self.rows.is_empty() {
            return html! { p.quiet { (none) } };
        }
        html! {
            div.scroll {
                table {
                    thead {
                        tr {
                            @for (head, class) in &self.heads { th class=[class] { (head) } }
                        }
                    }
                    tbody {
                        @for row in &self.rows { (row) "\n" }
                    }
                }
            }
        }
    }
}

/// A whole page.
pub(super) fn document(title: &str, body: &Html) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                main { (body) }
            }
        }
    };
    page.into_string()
}

/// A part of a page under a heading.
pub(super) fn section(id: &str, heading: &str, inner: &Html) -> Html {
    html! {
        section id=(id) {
            h2 { (heading) }
            (inner)
        }
        "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_never_markup() {
        let escaped = text("<b a=\"x\">&amp;\n").into_string();
        assert_eq!(escaped, "&lt;b a=&quot;x&quot;&gt;&amp;amp;\n");
        let link = html! { a href=("a\"b") { ("<i>") } }.into_string();
        assert_eq!(link, "<a href=\"a&quot;b\">&lt;i&gt;</a>");
    }

    #[test]
    fn a_table_sets_figures_to_the_right() {
        let mut table = Table::new(&["kind", "#times"]);
        table.row([text("a<b"), text(3)]);
        let html = table.html("none").into_string();
        assert!(html.contains("<th>kind</th><th class=\"figure\">times</th>"), "{html}");
        assert!(html.contains("<tr><td>a&lt;b</td><td class=\"figure\">3</td></tr>"), "{html}");
        let empty = Table::new(&["kind"]).html("none").into_string();
        assert_eq!(empty, "<p class=\"quiet\">none</p>");
    }
}

#!/usr/bin/env python3
"""Builds the manual with mdBook.

usage: deploy/package/book.py DIRECTORY    replaces an earlier book in that directory

The book must work without the repository, so each file or folder that the manual links to becomes a page too.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
CONTENTS = DOCS / "README.md"
# The group is the path of a relative link. The first two alternatives skip code, which can look like a link.
LINK = re.compile(r"^```.*?^```|`[^`]*`|(?<=\]\()([^#:)\s]+)(?=[#)])", re.MULTILINE | re.DOTALL)
# Factors for the search scores of the pages whose paths begin like this. Other pages have 1.
SEARCH_WEIGHTS = {"guides/": 2.0, "internals/": 0.5}
# A further factor for the first section of a guide, whose heading is the guide's title.
GUIDE_TITLE_WEIGHT = 2.0


def place(source: Path) -> Path:
    """Returns the path of a file or folder within the book."""
    if source.is_relative_to(DOCS):
        path = source.relative_to(DOCS)
    else:
        path = Path("files", f"{str(source.relative_to(ROOT)).removesuffix('.md')}.md")
    # mdBook renames a README itself, but breaks the links to it.
    return path.with_name("index.md") if path.name == "README.md" else path


def listing(source: Path) -> str:
    """Returns a page that shows a file, or the files of a folder."""
    page = f"# {source.relative_to(ROOT)}\n"
    for file in sorted(source.rglob("*")) if source.is_dir() else [source]:
        name = file.relative_to(source)
        # Running an example leaves hidden files, such as a `.env` with secrets, and Python's caches.
        if file.is_dir() or any(part.startswith((".", "__")) for part in name.parts):
            continue
        if file != source:
            page += f"\n## {name}\n"
        language = {".luau": "lua"}.get(file.suffix, file.suffix[1:])
        page += f"\n````{language}\n{file.read_text().rstrip()}\n````\n"
    return page


def relink(page: Path, pages: list[Path]) -> str:
    """Returns a page with its links adjusted to the book, and appends their new targets to `pages`."""

    def adjust(link: re.Match[str]) -> str:
        if not link[1]:
            return link[0]
        target = (page.parent / link[1]).resolve(strict=True)
        if target not in pages and not target.is_relative_to(DOCS):
            pages.append(target)
        return os.path.relpath(place(target), place(page).parent)

    return LINK.sub(adjust, page.read_text())


def add_short_names(text: str) -> str:
    """Lets a search for `incr` find the heading `kvdb.incr`, which is a single word to mdBook."""
    return re.sub(r"^### [\w.]+[.:](\w+)$", r"\g<0>\n\n<p hidden>\1</p>", text, flags=re.MULTILINE)


def summary(pages: list[Path]) -> str:
    """Returns mdBook's table of contents, which has the sections and the order of docs/README.md."""
    lines = ["# Summary\n\n[Contents](index.md)"]
    left = set(pages) - {CONTENTS}
    for part, link in re.findall(r"^## (.*)|\]\((\w[^#:)]*\.md)\)", CONTENTS.read_text(), re.MULTILINE):
        if part:
            lines.append(f"\n# {part}\n")
        elif (page := DOCS / link) in left:
            left.remove(page)
            title = page.read_text().partition("# ")[2].partition("\n")[0]
            lines.append(f"- [{title}]({place(page)})")
    lines.append("- [Files from the repository]()")
    for page in sorted(left):
        if page.is_relative_to(DOCS):
            sys.exit(f"book: add {page.relative_to(DOCS)} to docs/README.md")
        lines.append(f"  - [{page.relative_to(ROOT)}]({place(page)})")
    return "\n".join(lines)


def rank_guides_first(book: Path) -> None:
    """Weights the search index by the kind of page.

    mdBook favors short headings on any page, so `Backups` among the data formats would outrank the guide to backups.
    """
    [file] = book.glob("searchindex*.js")
    index = file.read_text()
    urls = re.search(r'"doc_urls":(\[.*?\])', index)
    pages = [url.partition("#")[0] for url in json.loads(urls[1])] if urls else []

    def weigh(entry: re.Match[str]) -> str:
        section = int(entry[1])
        page = pages[section]
        weight = next((factor for start, factor in SEARCH_WEIGHTS.items() if page.startswith(start)), 1.0)
        if page.startswith("guides/") and pages[section - 1] != page:
            weight *= GUIDE_TITLE_WEIGHT
        return f'"{section}":{{"tf":{float(entry[2]) * weight:.3f}}}'

    # Each entry has the number of a section and a word's frequency in it. Scores are proportional to that frequency.
    entries = re.compile(r'"(\d+)":\{"tf":([\d.]+)\}')
    if not (pages and entries.search(index)):
        sys.exit("book: this version of mdBook has another format of search index: adapt `rank_guides_first`")
    file.write_text(entries.sub(weigh, index))


def build(out: Path) -> None:
    if not shutil.which("mdbook"):
        sys.exit("book: mdbook is missing: use `make book` or `make package`, which install it")
    # mdBook empties the directory.
    if any(out.glob("*")) and not (out / "toc.html").exists():
        sys.exit(f"book: {out} contains other files: choose an empty directory")
    with TemporaryDirectory() as work:
        sources = Path(work, "src")
        shutil.copytree(DOCS, sources, ignore=shutil.ignore_patterns("*.md", "book.toml"))
        shutil.copy(DOCS / "book.toml", work)
        pages = sorted(DOCS.rglob("*.md"))
        # The list grows during the loop.
        for page in pages:
            file = sources / place(page)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(add_short_names(relink(page, pages)) if page.suffix == ".md" else listing(page))
        (sources / "SUMMARY.md").write_text(summary(pages))
        subprocess.run(["mdbook", "build", "-d", out, work], check=True, env={**os.environ, "MDBOOK_LOG": "warn"})
    rank_guides_first(out)
    print(out / "index.html")


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    build(Path(sys.argv[1]).resolve())

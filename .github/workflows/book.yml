# Publishes the manual. First choose "GitHub Actions" as the source under Pages in the repository's settings.
name: Book
on:
  workflow_dispatch:
permissions:
  contents: read
  pages: write
  id-token: write
concurrency: pages
jobs:
  publish:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment:
      name: github-pages
      url: ${{ steps.publish.outputs.page_url }}
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: make book
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/book
      - id: publish
        uses: actions/deploy-pages@v5

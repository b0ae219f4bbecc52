name: Nightly
on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check-full:
    uses: ./.github/workflows/ci.yml
    with:
      target: check-full

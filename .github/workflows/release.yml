name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/test.yml
    with:
      command: .ci/run
      minutes: 90
  package:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && scripts/package
      - uses: actions/upload-artifact@v4
        with: {name: deb, path: target/debian/*.deb, if-no-files-found: error}
  publish:
    needs: [test, package]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - name: Build the image
        run: |
          docker build --tag "coreslot:${GITHUB_REF_NAME#v}" --build-arg "CORESLOT_COMMIT=$GITHUB_SHA" .
          docker save coreslot | gzip >coreslot-image.tar.gz
      - uses: actions/download-artifact@v4
        with: {name: deb}
      - run: gh release create "$GITHUB_REF_NAME" --draft --notes "See docs/changelog.md." ./*.deb coreslot-image.tar.gz

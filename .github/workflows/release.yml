name: Release

# A tag drafts a release. The other runs only check that the packages and the images build and start.
on:
  push:
    tags: ["v*"]
  schedule:
    - cron: "47 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - name: Install the tools
        run: |
          rustup toolchain install 1.100.1 --profile minimal
          rustup default 1.100.1
          sudo apt-get update -q
          sudo apt-get install -q -y rpm python3-venv
          version=$(cargo pkgid | sed 's/.*[#@]//')
          if [ "$GITHUB_REF_TYPE" = tag ]; then test "$GITHUB_REF_NAME" = "v$version"; fi
          echo "VERSION=$version" >> "$GITHUB_ENV"
      - name: Build the packages
        run: conf/package/build tar deb rpm
      - name: Run the RPM on CentOS 7
        run: docker run --rm --volume "$PWD/target/dist:/dist:ro" centos:7 sh -ec 'rpm -i /dist/*.rpm; quorate demo --seconds 5'
      - name: Build and run the images
        run: |
          for target in quorate rocketmq; do
            image=quorate:$VERSION
            if [ $target = rocketmq ]; then image+=-rocketmq; fi
            docker build --file conf/deploy/Dockerfile --target $target --tag "$image" .
            docker run --rm --entrypoint quorate "$image" demo --seconds 5
          done
          docker save quorate | gzip -n > "target/dist/quorate-$VERSION-images-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/dist

  draft:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Draft the release, with checksums
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          # GitHub would replace the ~ of a pre-release, and the checksums would then name missing files.
          for file in quorate*~*; do [ ! -e "$file" ] || mv "$file" "${file//\~/.}"; done
          sha256sum quorate* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --notes 'See CHANGELOG.md.' quorate* SHA256SUMS

# On a tag, builds all packages and attaches them to a draft release. Nothing goes to a registry.
# This has not run on GitHub. `.ci/check-ship release` lints it and runs some of its steps.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Check the tag
        run: python3 .github/check_version.py "$GITHUB_REF_NAME"

  # The Dockerfile compiles once for the image and the packages, against the C library of Debian 12.
  # The runner's own is newer, and a binary linked against it would not start there.
  node:
    needs: version
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build the image
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build --file deploy/docker/Dockerfile --target build --tag anchorhold-build .
          docker build --file deploy/docker/Dockerfile --tag "anchorhold:$version" .
          test "$(docker run --rm "anchorhold:$version" --version)" = "anchorhold $version"
          mkdir -p dist
          docker save "anchorhold:$version" | gzip -n > "dist/anchorhold-$version-$(uname -m)-image.tar.gz"
      - name: Pack the tarball and the Debian package
        run: |
          SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
          export SOURCE_DATE_EPOCH
          docker run --rm --env SOURCE_DATE_EPOCH --volume "$PWD/dist:/dist" anchorhold-build \
            target/debug/xtask dist --binary target/optimized/anchorhold --out /dist
          # The release has one for all files.
          rm -f dist/SHA256SUMS
      - name: Install the Debian package and run the demo
        run: |
          sudo dpkg --install dist/*.deb
          cd "$RUNNER_TEMP"
          anchorhold demo --once
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-${{ matrix.runner }}
          path: dist
          if-no-files-found: error

  # The runner's image has all these tools.
  sdks:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Pack the Rust SDK
        run: |
          cargo package --locked --package=anchorhold-{geometry,localization,mapping,model,proto,device,tls,client}
          mkdir -p dist
          cp target/package/*.crate dist
      - name: Pack the Python SDK
        run: |
          python3 -m venv "$RUNNER_TEMP/venv"
          "$RUNNER_TEMP/venv/bin/pip" install build==1.3.0
          "$RUNNER_TEMP/venv/bin/python" -m build --outdir dist sdk/python
      - name: Pack the TypeScript SDK
        run: |
          cd sdk/typescript
          npm install --ignore-scripts --no-audit --no-fund
          npm pack --pack-destination ../../dist
      - name: Pack the device's module
        run: |
          rustup target add wasm32-unknown-unknown
          cd sdk/device
          npm install --ignore-scripts --no-audit --no-fund
          npm pack --pack-destination ../../dist
      - name: Pack the C# SDK for Unity and NuGet
        run: |
          npm pack ./sdk/csharp --pack-destination dist
          # The tests use .NET 8, and the runner would choose its newest.
          dotnet new globaljson --sdk-version 8.0.100 --roll-forward latestFeature
          dotnet pack sdk/csharp/DotNet~ --output dist
      - name: Pack the Helm chart
        run: |
          version=${GITHUB_REF_NAME#v}
          helm package deploy/helm/anchorhold --destination "$RUNNER_TEMP"
          # The npm package has the name that Helm chooses.
          mv "$RUNNER_TEMP/anchorhold-$version.tgz" "dist/anchorhold-$version-chart.tgz"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-sdks
          path: dist
          if-no-files-found: error

  # Only the library for x86-64 Linux has been run. CI checks that those for Android and iOS compile.
  device:
    needs: version
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu }
          - { runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-gnu }
          - { runner: ubuntu-24.04, target: aarch64-linux-android }
          - { runner: macos-15, target: aarch64-apple-ios }
          - { runner: macos-15, target: aarch64-apple-darwin }
          - { runner: windows-2025, target: x86_64-pc-windows-msvc }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Pack the device library
        env:
          TARGET: ${{ matrix.target }}
        run: |
          rustup target add "$TARGET"
          export CARGO_TARGET_AARCH64_LINUX_ANDROID_LINKER=${ANDROID_NDK_HOME:-}/toolchains/llvm/prebuilt/linux-x86_64/bin/aarch64-linux-android24-clang
          name=anchorhold-device-${GITHUB_REF_NAME#v}-$TARGET
          mkdir -p dist "$name"
          cp "$(sdk/device/build "$TARGET")" crates/device-ffi/include/anchorhold_device.h LICENSE "$name"
          cargo xtask notices --device "$TARGET" > "$name/THIRD-PARTY-NOTICES"
          tar -czf "dist/$name.tar.gz" "$name"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-device-${{ matrix.target }}
          path: dist
          if-no-files-found: error

  # The only job that may write. It runs no code of the repository or of its dependencies.
  draft:
    needs: [node, sdks, device]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - name: Write the checksums
        run: |
          (cd dist && sha256sum -- *) > SHA256SUMS
          mv SHA256SUMS dist
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        # A private repository has attestations only with GitHub Enterprise Cloud.
        if: ${{ !github.event.repository.private }}
        with:
          subject-path: dist/*
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          files=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --draft --verify-tag \
            --title "Anchorhold ${GITHUB_REF_NAME#v}" \
            --notes "Read the [changelog]($files/CHANGELOG.md) before you upgrade, and [verify]($files/docs/operate/install.md#verify-a-download) what you download."

# Builds, tests and publishes the version of a tag. docs/internals/releasing.md describes the setup.
name: release
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  IMAGE: ${{ vars.IMAGE }}

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v6
      - name: The tag names the version of the sources
        run: |
          version=$(python3 -c 'import tomllib; print(tomllib.load(open("Cargo.toml", "rb"))["workspace"]["package"]["version"])')
          test "$GITHUB_REF_NAME" = "v$version" || { echo "The tag is $GITHUB_REF_NAME, but Cargo.toml has $version."; exit 1; }
          test -n "$IMAGE" || { echo "Set the repository variable IMAGE, as docs/internals/releasing.md describes."; exit 1; }

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  wheels:
    needs: version
    uses: ./.github/workflows/wheels.yml

  source:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: python tools/readme_links.py "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "$GITHUB_SHA"
      - run: make sdist
      - name: The source archive builds and runs the demo in an empty environment
        run: |
          python -m venv "$RUNNER_TEMP/empty"
          "$RUNNER_TEMP/empty/bin/pip" install dist/release/*.tar.gz
          cd "$RUNNER_TEMP" && empty/bin/taskquorum demo
      - uses: actions/upload-artifact@v7
        with:
          name: source
          path: dist/release/*.tar.gz

  image:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v3
      - run: make docker-test
        env:
          BASE: python:3.14-slim-bookworm
      - run: docker save --output image.tar task-coordinator:latest
      - uses: actions/upload-artifact@v7
        with:
          name: image
          path: image.tar

  publish-packages:
    needs: [ci, wheels, source, image]
    strategy:
      max-parallel: 1 # The server's wheels depend on the client, so the client goes first.
      matrix:
        package: [taskquorum_client, taskquorum]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: pypi-${{ matrix.package }}
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: "{wheels-*,source}"
          path: artifacts
      # Every platform has built the same client wheel, and one copy remains.
      - run: mkdir dist && find artifacts -name '${{ matrix.package }}-*' -exec cp {} dist/ ';'
      - uses: pypa/gh-action-pypi-publish@release/v1

  # The job `ci` has packed and tested the same sources.
  publish-npm:
    needs: publish-packages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: npm
    permissions:
      contents: read
      id-token: write
    defaults:
      run:
        working-directory: typescript
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: npm ci --ignore-scripts
      # npm checks that the package names the repository that publishes it.
      - run: npm pkg set repository.type=git "repository.url=git+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY.git"
      - run: npm publish

  publish-image:
    needs: publish-packages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with:
          name: image
      - name: Push the tested image
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker load --input image.tar
          docker login "${IMAGE%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          docker tag task-coordinator:latest "$IMAGE:${GITHUB_REF_NAME#v}"
          docker push "$IMAGE:${GITHUB_REF_NAME#v}"
      - name: Push the chart, with that image as its default
        env:
          TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          sed -i "s|^image: .*|image: $IMAGE:$version|" docker/helm/values.yaml
          helm package docker/helm --version "$version" --app-version "$version"
          helm registry login "${IMAGE%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm push "taskquorum-$version.tgz" "oci://${IMAGE%/*}/charts"

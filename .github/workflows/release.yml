# Publishes a release from its tag. This workflow has never run.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    outputs:
      image: ${{ steps.names.outputs.image }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - name: Check that the tag is the version
        run: test "$GITHUB_REF_NAME" = "v$(node --print 'require("./package.json").version')"
      - id: names
        run: echo "image=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_OUTPUT"
      - run: npm ci
      - run: npm test
      - run: npm run test:slow
      - run: npm run release -- --image "$IMAGE"
        env:
          IMAGE: ${{ steps.names.outputs.image }}
      - name: Install the files that will be published
        run: node test/run.mjs integration long/release
        env:
          TEST_RELEASE: dist/packages
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: dist/packages

  # Has the credentials, and runs no code of the repository or its dependencies.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
      id-token: write
      packages: write
    env:
      IMAGE: ${{ needs.build.outputs.image }}
    steps:
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          registry-url: https://registry.npmjs.org
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: release
      - run: sha256sum --check SHA256SUMS
        working-directory: release
      - name: Publish the image and the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          docker load --input "release/quorumq-image-$version.tar"
          docker push "$IMAGE:$version"
          helm push "release/quorumq-chart-$version.tgz" "oci://${IMAGE%/*}/charts"
        env:
          TOKEN: ${{ github.token }}
      - name: Publish the npm packages
        run: |
          for name in quorumq quorumq-server; do
            npm publish --ignore-scripts "./release/$name-${GITHUB_REF_NAME#v}.tgz"
          done
        env:
          NODE_AUTH_TOKEN: ${{ secrets.NPM_TOKEN }}
      - run: mkdir wheels && cp release/*.whl wheels
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: wheels
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes release/*
        env:
          GH_TOKEN: ${{ github.token }}

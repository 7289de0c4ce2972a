# Publishes a tag as a GitHub release, its images and chart in the repository's registry, and the
# manual on GitHub Pages. docs/design/publish-a-release.md says how to set that up.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: golang:1.26-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          # Vulnerabilities may have been published since the qualification.
          GOVULNDB=https://vuln.go.dev ./dev lint
          ./dev test-long release
          ./dev site
      - uses: actions/upload-pages-artifact@v3
        with:
          path: dist/_site

  publish:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    environment: release
    permissions:
      contents: write
      packages: write
    container: golang:1.26-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - name: Prepare
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          version=${GITHUB_REF_NAME#v}
          grep -qxF "const Release = \"${version/-/\~}\"" holdfast.go || { echo "holdfast.go does not name release $version; set it, and tag again" >&2; exit 1; }
          section=$version
          [[ $version != *-* ]] || section=Unreleased # a release candidate
          awk -v section="$section" '/^## / { found = $2 == section; next } found' CHANGELOG.md >/tmp/notes.md
          [ -s /tmp/notes.md ] || { echo "CHANGELOG.md has no section '## $section'; add it, and tag again" >&2; exit 1; }
          sed -Ei "s#]\((docs/|KNOWN_ISSUES)#]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1#g" /tmp/notes.md
          ./dev qualify -list
          echo "VERSION=$version" >>"$GITHUB_ENV"
          echo "HOLDFAST_REGISTRY=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_ENV"
          ./dev setup release
          apt-get install -y -qq --no-install-recommends gh
      - name: Build and sign
        env:
          SECRET_KEY: ${{ secrets.HOLDFAST_SECRET_KEY }}
          HOLDFAST_MAINTAINER: ${{ vars.HOLDFAST_MAINTAINER }}
          GNUPGHOME: /tmp/gnupg
        run: |
          [[ $SECRET_KEY && $HOLDFAST_MAINTAINER ]] || { echo "set the secret and the variable that release.yml names" >&2; exit 1; }
          mkdir -m 700 "$GNUPGHOME"
          trap 'rm -rf "$GNUPGHOME"' EXIT
          gpg --batch --import <<<"$SECRET_KEY"
          HOLDFAST_SIGNING_KEY=$(gpg --list-secret-keys --with-colons | grep -m1 ^fpr: | cut -d: -f10) ./dev release "$VERSION"
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          DOCKER_CONFIG: /tmp/docker
          HELM_REGISTRY_CONFIG: /tmp/docker/config.json # so that one login serves both tools
        run: |
          helm=$(echo ~/.cache/holdfast-test/helm-*/bin/helm)
          "$helm" registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          # This builds the same images as those in the release's archives.
          DIST=/tmp/images TAG=$VERSION HOLDFAST_VERSION=${VERSION/-/\~} ./dev image "$HOLDFAST_REGISTRY" amd64 arm64
          "$helm" push "dist/$VERSION/holdfast-$VERSION.tgz" "oci://$HOLDFAST_REGISTRY/charts"
          flags=(--verify-tag --title "Holdfast $VERSION" --notes-file /tmp/notes.md)
          [[ $VERSION != *-* ]] || flags+=(--prerelease)
          rm -r "dist/$VERSION/repodata" # repodata.tar.gz has the same files
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" "dist/$VERSION"/*

  manual:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: github-pages
    permissions:
      contents: read
      pages: write
      id-token: write
    steps:
      # A release candidate, or a fix for an older release, must not replace the newest manual.
      - id: newest
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          tag=$(gh release list --exclude-drafts --exclude-pre-releases --json tagName --jq '.[].tagName' | sort -V | tail -1)
          echo "tag=$tag" >>"$GITHUB_OUTPUT"
      - if: steps.newest.outputs.tag == github.ref_name
        uses: actions/deploy-pages@v4

# CONTRIBUTING.md lists the settings that this workflow needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  # The key is only in this job, which runs no test and cannot write to the repository.
  build:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    environment: release
    container: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Build and sign
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
          RELEASE_URL: ${{ vars.RELEASE_URL }}
        run: |
          : "${RELEASE_KEY:?add this secret to the environment named release}"
          : "${RELEASE_URL:?add this variable to the environment named release}"
          key=$(mktemp -d)/key
          (umask 077 && printf '%s\n' "$RELEASE_KEY" >"$key")
          unset RELEASE_KEY
          ssh-keygen -y -P '' -f "$key" >"$key.pub"
          make release VERSION="$GITHUB_REF_NAME" KEY="$key" URL="${RELEASE_URL%/}/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v5
        with:
          name: dist
          path: dist

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          case $GITHUB_REF_NAME in *-rc*) candidate=true ;; *) candidate=false ;; esac
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --prerelease="$candidate" --title "Colloid ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog](https://github.com/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

# A tag such as v0.1.0 publishes the package and deploys the website. CONTRIBUTING.md has the steps before it.
name: Release

on:
  push:
    tags: ['v[0-9]+.[0-9]+.[0-9]+']

permissions:
  contents: read

concurrency: release

jobs:
  ci:
    uses: ./.github/workflows/ci.yml
    with:
      all-partitions: true

  # The build runs the code of hundreds of packages, so this job has no right to publish.
  pack:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - name: Check that the tag, package.json and the changelog name the same version
        run: |
          version=$(node -p 'require("./package.json").version')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "Expected the tag v$version, as in package.json, got $GITHUB_REF_NAME."
            exit 1
          fi
          heading=$(grep -m 1 '^## ' CHANGELOG.md)
          if [[ $heading != "## [$version] - "????-??-?? ]]; then
            echo "Expected CHANGELOG.md to begin with '## [$version] - YYYY-MM-DD', got '$heading'."
            exit 1
          fi
      - run: node .build/check-readme.mjs "$REPOSITORY"
      - run: npm ci
      - name: Name the repository in package.json, as provenance requires
        run: npm pkg set repository.type=git "repository.url=git+$REPOSITORY.git" "homepage=$REPOSITORY#readme" "bugs=$REPOSITORY/issues"
      - run: npm run build
      - run: npm pack
      - run: npx publint run ./cachemesh-*.tgz --strict
      - run: npx attw ./cachemesh-*.tgz
      - uses: actions/upload-artifact@v4
        with:
          name: package
          path: cachemesh-*.tgz

  publish:
    needs: [ci, pack]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: npm
    permissions:
      # Signs the provenance statement.
      id-token: write
    steps:
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/download-artifact@v5
        with:
          name: package
      - name: Publish with provenance
        env:
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}
        run: |
          registry=$(npm config get registry)
          echo "${registry#*:}:_authToken=\${NPM_TOKEN}" > publish.npmrc
          npm publish ./cachemesh-*.tgz --userconfig publish.npmrc --provenance --access public

  site:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      pages: read
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - id: pages
        uses: actions/configure-pages@v5
      - run: npm ci
      - run: npm run site -- --base "$BASE_PATH/"
        env:
          BASE_PATH: ${{ steps.pages.outputs.base_path }}
      - uses: actions/upload-pages-artifact@v4
        with:
          path: dist/site

  deploy:
    needs: site
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4

version: 2
updates:
  - package-ecosystem: npm
    directories: [/, /test/e2e/next/application]
    schedule:
      interval: weekly
    groups:
      # These are bundled, so users get their fixes only with a release of cachemesh. They must be updated together.
      libp2p:
        patterns: [libp2p, '@libp2p/*', '@multiformats/*', uint8arraylist]
      others:
        patterns: ['*']
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly

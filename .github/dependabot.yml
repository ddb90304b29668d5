# Dependabot has never run with this file. It leaves out the Dockerfile, whose minor version of Go
# must change together with the toolchain in go.mod.
version: 2
updates:
  - package-ecosystem: gomod
    directories: [/, /examples, /deploy/release, /.ci/tools]
    schedule:
      interval: weekly
    groups:
      modules:
        patterns: ["*"]
        # ARCHITECTURE.md says why these are pinned. Each gets a pull request of its own.
        exclude-patterns: ["github.com/hashicorp/raft*"]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly

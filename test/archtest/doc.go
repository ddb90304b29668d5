// Package archtest contains tests of the repository itself: import rules, determinism of the state
// machine, compatibility with earlier releases, documentation and licences. It has no code other
// than tests. Most of them inspect the syntax trees that parsedSources returns.
package archtest

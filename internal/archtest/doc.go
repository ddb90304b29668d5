// Package archtest checks the repository itself: import rules, determinism, documents and licences.
package archtest

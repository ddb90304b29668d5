// Package rehearsal plays a platform's first day, with customers, attackers, failing nodes and
// mail all at once. "make rehearsal" runs it at full size.
//
// It contains only tests, which need the tag integration. Package testbed is their harness.
package rehearsal

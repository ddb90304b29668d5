// Package mail sends mail through Postfix, Exim, rspamd and OpenDKIM, and has independent receivers
// judge it. Most of its tests need root.
//
// It contains only tests, which need the tag integration. Package testbed is their harness.
package mail

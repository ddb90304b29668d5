// Package dns tests authd among real name servers and resolvers: secondaries, DNSSEC, parent zones,
// and imported and exported zones.
//
// It contains only tests, which need the tag integration. Package testbed is their harness.
package dns

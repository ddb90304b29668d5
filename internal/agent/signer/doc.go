// Package signer is the agent's milter, which adds DKIM signatures to the mail of Postfix.
//
// A [Server] signs each message or refuses it, so the mail server must show it only outgoing mail. It
// takes its keys from package keystore, and asks the nodes only whether a login may use an address, and
// for signatures whose keys stay on the nodes.
//
// # Where to start
//
//   - [milterSession.decide] signs or refuses each message.
//   - [outsideOrigin] recognizes forwarded mail, and [milterSession.keysForTenantMessage] checks the mail
//     of a tenant's login.
//   - [mailHeader] selects the signed header fields and finds the author, and [messageSigner] computes the
//     signatures.
//   - [validatingMilterListener] rejects packets that the milter library cannot handle.
package signer

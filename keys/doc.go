// Package keys generates and encrypts DKIM keys (RFC 6376, RFC 8463) and defines their life cycle.
//
// It knows nothing of DNS servers, Raft or tenants. Only [Pair], [KEKStore], [Generator],
// [SigningService] and [NewUniqueSelector] use randomness, files or processes, and the replicated
// state machine calls none of them.
//
// # Life cycle
//
// A [Key] passes through four stages, as in the pre-publication rollover of RFC 7583:
//
//   - [Standby]: its public key is in DNS, but it does not sign yet.
//   - [Active]: it signs mail.
//   - [Retired]: it no longer signs, but stays in DNS for mail in transit.
//   - [Revoked]: its record is empty, and its private key is discarded.
//
// A [Ring] holds all keys of a domain, and a [Policy] holds the timing parameters. [Ring.NextStep]
// returns the [Step] that is due next, and [Ring.ApplyStep] performs it. Neither reads a clock, so
// both have the same result on every node. A Ring is immutable: each step returns a new one.
// [Ring.Records] lists the records to publish, and [Ring.SigningKeys] the keys to sign with.
//
// A standby may sign from its ready time on, when all nodes serve its record and all cached older
// answers for its selector have expired. A Ring rejects an earlier activation. It does not query
// the nodes: the caller must do that before it applies [StepConfirm]. Nor does it check the
// customer's DNS: the caller stores the result of that check in [Ring.CustomerDNS].
//
// Apart from scheduled steps, a ring changes through [Ring.RotateEmergency], [Ring.Import],
// [Ring.BeginDeletion] and [Ring.AdjustBackupToReplace]. [Ring.Exposures] lists the compromised
// keys that still verify. [Ring.AppendEncoded] and [DecodeRing] convert a ring to and from bytes.
//
// # Key pairs and records
//
// [Generate] creates a [Pair], and [ParseRecord] reads a [PublicKey] from a DKIM key record.
// [ParsePrivate] reads key files in PEM or base64. Both parsers reject weak keys. Printing a Pair
// shows only its public key.
//
// [Generator] runs in a child process, and [SigningService] on half of the CPUs, so that RSA work
// does not delay DNS answers.
//
// # Sealing
//
// A ring holds private keys only in sealed (encrypted) form; see [Material]. A [KEKStore] seals and
// opens them with a key-encryption key, or KEK. An attacker who can read the KEK file can decrypt
// every private key in a log, snapshot or backup. One who can only write the file can make new
// private keys unreadable, but needs the old KEK to read or replace existing ones.
//
// # Decisions
//
//   - A key signs only if the customer's DNS points to it. A domain in CNAME mode therefore starts
//     without an active key, and the DNS check that verifies the domain chooses the first one. See
//     [CustomerDNS].
//   - A domain in CNAME mode has two or three fixed selectors, called slots, because the customer's
//     records do not change. Keys rotate through them: one signs, one is the standby, and one stays
//     published for mail in transit. See [FixedSlots].
//   - A retired key is revoked after a fixed period, by default 22 days after the switch: one day
//     for signers' caches and 21 for mail in transit. It stays published longer if a signer
//     fetched it late, or if a node does not report. See [RetiredKeyUsage].
//   - A compromised key is not revoked before its successor signs, so mail always has a valid
//     signature. See [Ring.RotateEmergency].
//
// Read [authd/cluster/state] next. It stores a Ring for every domain.
package keys

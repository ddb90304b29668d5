package api

import "time"

// A KeyStage is a DKIM key's position in its life cycle.
type KeyStage string

// The values of [KeyStage], in the order in which a key passes through them. A retired key is
// finally revoked (RFC 6376, section 3.6.1), which frees its selector for another key.
const (
	KeyStandby KeyStage = "standby" // published, but not signing yet
	KeyActive  KeyStage = "active"  // signing
	KeyRetired KeyStage = "retired" // still published, but no longer signing
)

// A Key is a published DKIM key of a domain.
type Key struct {
	Selector  string    `json:"selector" example:"mailer1-x7k2" doc:"Later keys reuse the selector."`
	Algorithm string    `json:"algorithm" enum:"rsa,ed25519"`
	Bits      int       `json:"bits" example:"2048" doc:"Size of the public key."`
	Stage     KeyStage  `json:"stage" enum:"standby,active,retired" doc:"Only an active key signs."`
	Since     time.Time `json:"since" doc:"Time at which the stage began."`
	Imported  bool      `json:"imported" doc:"Whether the key was generated outside authd."`
}

// KeyDetails is what operators see of a key.
type KeyDetails struct {
	Key
	Until     *time.Time `json:"until" doc:"Expected end of the stage. Null if someone must act first."`
	Leaked    bool       `json:"leaked" doc:"Whether an emergency is replacing the key."`
	PublicKey string     `json:"public_key" doc:"Value of the TXT record that publishes the key."`

	DMARCResults *KeyDMARCResults `json:"dmarc_results,omitempty" doc:"Omitted until a report has been received."`
}

// An ExistingPrivateKey is the key with which an imported domain already signs.
type ExistingPrivateKey struct {
	Selector   string       `json:"selector" maxLength:"63" doc:"Selector under which the key is published."`
	PrivateKey SecretString `json:"private_key" maxLength:"16384" doc:"Unencrypted RSA or Ed25519 key: PEM or base64."`
}

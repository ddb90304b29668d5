package api

// A SigningDocument holds the keys that must currently sign a message with a given From domain. A
// signer adds one signature for each element of Selectors, using that element's domain. Selector,
// Key and Domain repeat the first element, for clients that support only one key.
//
// If Selectors is empty, no key can sign yet, and the signer should delay the message. If no key
// ever will, the server returns a [Problem] with [CodeNoSigner] instead, and the signer should
// reject the message.
type SigningDocument struct {
	Selectors []SigningKey `json:"selectors" nullable:"false"`
	Selector  string       `json:"selector,omitempty"`
	Key       SecretString `json:"key,omitempty" doc:"PEM, PKCS #8."`
	Domain    string       `json:"domain" doc:"The d= of the signature."`

	Unverifiable bool   `json:"unverifiable,omitempty" doc:"Receivers cannot verify the domain's signatures now: the customer's DNS does not have the record, or a stolen key was replaced at the same selector a moment ago, and caches still have it. Sign all the same: a failing signature does no more harm than none."`
	BounceHost   string `json:"bounce,omitempty" example:"bounce.send.customer.example" doc:"The host of the bounce address (MAIL FROM) to use now. It is the customer's if their record was found, otherwise the platform's. Absent: the domain is delegated, and its delegation was not found; use a host of your own."`
	TrackingHost string `json:"link,omitempty" example:"click.send.customer.example" doc:"The host of links to use now. Absent in the same case as bounce."`
	SPFAligns    bool   `json:"spf_aligns" doc:"With that bounce host, SPF passes for the From: domain."`
	DKIMAligns   bool   `json:"dkim_aligns" doc:"Receivers can verify the signature, and it is for the From: domain."`
	Reason       string `json:"reason,omitempty" doc:"Why there is no key yet. Delay the message."`
	Imported     bool   `json:"imported,omitempty" doc:"The domain signs with an imported key, which other domains may share. Never give it to a mail vendor. A token that is limited to a tenant or to pools gets no keys until the domain's first rotation."`
	// Replaced is for connectors, which deliver keys to a mail vendor.
	Replaced     []string `json:"replaced,omitempty" nullable:"false" doc:"Older keys of the domain that a planned rotation replaced, and whose signatures receivers still accept. Each is the first 16 characters of the base64url of the SHA-256 of its pubkey. If a vendor does not accept the present key, it may go on with one of these. A key that an emergency replaced is never here."`
	CacheSeconds int64    `json:"hold_seconds,omitempty" example:"86400" doc:"If no node answers, sign with these keys for at most this long (signer_hold of the pool)."`
	// RewriteFrom is the signing document for a name below [Settings.FromRewriteBase].
	RewriteFrom *SigningDocument `json:"rewrite_from,omitempty" doc:"Neither DKIM nor SPF would align for the From: domain. So send as this domain instead: write an address in it into From:, and sign with its keys. Only if the cluster's settings have rewrite_below, and if the request says which tenant is sending."`
}

// A SigningKey is a private key with its selector.
type SigningKey struct {
	Selector  string       `json:"selector"`
	Domain    string       `json:"domain" doc:"The d= of this signature. The pool may add one of the platform's own domain (also_signs)."`
	Key       SecretString `json:"key,omitempty" doc:"Absent: it stays on the nodes, so ask POST /v1/signatures for each signature. RSA: PEM, PKCS #8. Ed25519: base64 of the 32-byte seed (rspamd logs an Ed25519 PEM that it cannot read)."`
	Algorithm string       `json:"alg" enum:"rsa,ed25519"`
	Bits      int          `json:"bits"`
	PublicKey string       `json:"pubkey" doc:"The p= of the record."`
}

// A KeyDocument holds the key for one selector. The key does not change, so a client may cache it
// by URL path.
type KeyDocument struct {
	SigningKey
	Stage KeyStage `json:"stage" enum:"active,retired"`
}

// A SignRequest asks a node to sign a message digest for a mail server that has no private keys.
type SignRequest struct {
	Tenant   string `json:"tenant,omitempty" maxLength:"63" example:"acme" doc:"Who is sending. Left out: the token's tenant."`
	From     string `json:"from" maxLength:"1024" example:"customer.example" doc:"The domain of the From: address."`
	Domain   string `json:"domain" maxLength:"1024" example:"send.customer.example" doc:"The d= of the signature."`
	Selector string `json:"selector" maxLength:"1024" example:"2611-rhrzwr"`
	Digest   []byte `json:"digest" doc:"SHA-256 of the header fields that are signed (RFC 6376 section 3.7), in base64."`
}

// A SignResponse holds the value of the b= tag of a DKIM signature.
type SignResponse struct {
	Signature []byte `json:"signature"`
}

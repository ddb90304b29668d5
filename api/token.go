package api

import "time"

// A Token describes an access token. Its secret is returned only once, in a [CreatedToken].
type Token struct {
	ID        string     `json:"id" example:"4be0643f1d98573b"`
	Scope     string     `json:"scope" example:"tenant:acme"`
	Subnets   []string   `json:"subnets" nullable:"false" example:"[\"192.0.2.0/24\"]" doc:"Where it may be used from; empty: anywhere."`
	ExpiresAt *time.Time `json:"expires_at"`
	CreatedAt time.Time  `json:"created_at"`
	Note      string     `json:"note"`

	Tenant              string   `json:"tenant,omitempty" doc:"A signer's token: the tenant whose keys it gets. Absent: all."`
	Pools               []string `json:"pools,omitempty" doc:"A signer's token: the pools whose domains it gets keys of. Absent: all. A vendor's token: the pools in whose domains it publishes records."`
	EnforcesFrom        bool     `json:"checks_from,omitempty" doc:"The mail servers with this token let each tenant use only the From: domains that authd lists for it."`
	KeyLocation         string   `json:"keys,omitempty" enum:"nodes" doc:"nodes: a signer's token that reads no private keys. Nodes sign for it."`
	SignaturesPerMinute uint32   `json:"rate,omitempty" doc:"With keys=nodes: the most signatures per minute that each node makes for the token. A message has one for each algorithm."`
}

// LoginNoteSuffix ends the note of a token that was created by a single sign-on login.
const LoginNoteSuffix = ", by their account"

// NewToken is the body of POST /v1/tokens.
type NewToken struct {
	Scope        string     `json:"scope" maxLength:"80" pattern:"^(admin|app|support|read|signer|backup|edge|metrics|vendor:.*|tenant:.*)$" patternDescription:"admin, app, support, read, signer, backup, edge, metrics, vendor:<vendor> or tenant:<id>" example:"signer" doc:"admin, app (for your application: customers' domains, links, rotations and webhooks, and no nodes, tokens, key imports or changes of extra records), support (which sees everything, checks customers' DNS and creates set-up links, and changes nothing else), read, signer, backup (which saves snapshots and does nothing else), edge (for web servers: it calls GET /v1/tls/ask and does nothing else), metrics (for Prometheus: it reads GET /metrics and does nothing else), vendor:postmark (for the connector of a mail vendor that signs with its own keys: it publishes the records that the vendor wants, and reads no private key) or tenant:<id>"`
	Subnets      []string   `json:"subnets,omitempty" maxItems:"32" nullable:"false" example:"[\"192.0.2.0/24\"]"`
	ExpiresAt    *time.Time `json:"expires_at,omitempty" doc:"Left out: a token with scope admin expires after 90 days, and others never."`
	NeverExpires bool       `json:"never_expires,omitempty" doc:"An admin token that is valid until it is revoked."`
	Note         string     `json:"note,omitempty" maxLength:"200"`

	Tenant              string   `json:"tenant,omitempty" minLength:"1" maxLength:"63" doc:"Limit a signer's token to one tenant. A token that is limited to a tenant or to pools cannot use imported keys."`
	Pools               []string `json:"pools,omitempty" maxItems:"100" nullable:"false" doc:"Limit a signer's token to pools, for example to keep transactional and bulk mail apart. With scope vendor:postmark: the pools in whose domains it publishes records."`
	EnforcesFrom        bool     `json:"checks_from,omitempty" doc:"You state that the mail servers with this signer's token let each tenant use only the From: domains that authd lists for it. Without this, a request has to name the sending tenant."`
	KeyLocation         string   `json:"keys,omitempty" enum:"nodes" doc:"nodes: private keys stay on the nodes, which sign for the mail servers with this signer's token. Whoever steals such a mail server gets no key."`
	SignaturesPerMinute uint32   `json:"rate,omitempty" example:"1000" doc:"With keys=nodes: the most signatures per minute that each node makes for the token. A message has one for each algorithm. Left out: no limit."`
}

// A CreatedToken is a new access token with its secret.
type CreatedToken struct {
	Token   SecretString `json:"token" example:"authd_…" doc:"The secret. Only its hash is stored."`
	Details Token        `json:"access"`
	// Warning reports a propagation timeout. An error response would lose the secret of a valid
	// token.
	Warning string `json:"warning,omitempty" doc:"With wait=served: why some nodes may not know the token yet. The token is valid."`
}

// TokenList is one page of tokens.
type TokenList struct {
	Items []Token `json:"items" nullable:"false"`
	Next  string  `json:"next,omitempty" doc:"Cursor of the next page; absent on the last."`
}

// A SignatureCountList holds the number of signatures per domain that the nodes have made for a
// token with keys=nodes.
type SignatureCountList struct {
	Items            []SignatureCount `json:"items" nullable:"false" doc:"Sorted by signatures, highest first."`
	UnreachableNodes []string         `json:"silent_nodes" nullable:"false" doc:"Nodes that do not answer, or may have lost counts after a crash: there may be more signatures. Nodes that were removed are not named, and their counts are gone."`
}

// A SignatureCount is the number of signatures that the nodes have made for a token with one
// domain's keys.
type SignatureCount struct {
	Domain     string    `json:"domain" example:"send.customer.example"`
	ID         string    `json:"id"`
	Signatures uint64    `json:"signatures" doc:"In the last 70 days. A message has one for each algorithm."`
	LastAt     time.Time `json:"last_at"`
}

package api

import "time"

// A KeyStage is a DKIM key's position in its life cycle.
type KeyStage string

// The values of [KeyStage], in the order in which a key passes through them.
const (
	KeyStandby KeyStage = "standby" // published, but not signing yet
	KeyActive  KeyStage = "active"  // signing
	KeyRetired KeyStage = "retired" // still published, but no longer signing
	KeyRevoked KeyStage = "revoked" // published with an empty p= tag (RFC 6376, section 3.6.1)
	KeyRemoved KeyStage = "removed" // no longer published; appears only in a [KeyEvent]
)

// A KeyStep is a transition in a DKIM key's life cycle.
type KeyStep string

// The values of [KeyStep].
const (
	StepPublish  KeyStep = "publish"  // create and publish a standby key
	StepConfirm  KeyStep = "confirm"  // confirm that all nodes serve the standby key
	StepActivate KeyStep = "activate" // start signing with the standby key
	StepRevoke   KeyStep = "revoke"   // revoke the retired key
	StepRemove   KeyStep = "remove"   // stop publishing the revoked key
)

// Key is one DKIM key of a domain.
type Key struct {
	ID        uint32     `json:"id"`
	Selector  string     `json:"selector" example:"2601-3kfkxn"`
	Slot      string     `json:"slot" example:"" doc:"Label of its target in CNAME mode; empty in delegated mode."`
	Algorithm string     `json:"algorithm" example:"rsa2048"`
	Stage     KeyStage   `json:"stage" example:"active"`
	CreatedAt time.Time  `json:"created_at"`
	ReadyAt   *time.Time `json:"ready_at" doc:"When it may become active."`
	DueAt     *time.Time `json:"due_at" doc:"When its next step is due. For an old key after an emergency: when it is revoked at the latest."`
	NextStep  KeyStep    `json:"next" doc:"Its next step; empty if it is waiting for another key."`
	PublicKey string     `json:"public,omitempty" doc:"The TXT record that publishes it. In a domain, returned only with keys=true."`

	// WaitingFor is set only in responses for a single domain or key.
	WaitingFor []KeyBlocker `json:"waiting,omitempty" doc:"What the key's next step waits for. For a standby: nodes that do not answer with its record yet. For an old key: nodes that have not reported whether it is in use, mail vendors that have it and, after an emergency, mail servers that have not fetched the next key. Absent if it waits for nothing."`

	ActivatedAt *time.Time `json:"activated_at"`
	RetiredAt   *time.Time `json:"retired_at"`
	RevokedAt   *time.Time `json:"revoked_at"`
	Imported    bool       `json:"imported,omitempty"`
	PublicOnly  bool       `json:"public_only,omitempty" doc:"The private key is elsewhere. authd only publishes the public key."`

	DMARCResults *KeyDMARCResults `json:"received,omitempty" doc:"What receivers reported about mail with this key. Absent: nothing yet."`
}

// A NewKey is an existing private key that an operator supplies with a new domain.
type NewKey struct {
	Selector   string       `json:"selector,omitempty" maxLength:"63" doc:"The key's selector, in delegated mode. Left out: a new one. In CNAME mode authd chooses it, except for the public key of a mail vendor: that key is served through *._domainkey, and may have 1024 bits."`
	PrivateKey SecretString `json:"private_key" maxLength:"16384" doc:"Same as private_key in bring-key. Stored sealed."`
}

// An ImportedKey is the body of POST /v1/domains/{domain}/keys.
type ImportedKey struct {
	PrivateKey SecretString `json:"private_key,omitempty" maxLength:"16384" doc:"RSA of 2048 to 4096 bits, or Ed25519, unencrypted: PEM, base64 without header, an Ed25519 seed in base64, a K….private file of BIND, or a JSON document with one of them. Stored sealed."`
	PublicKey  string       `json:"public,omitempty" maxLength:"16384" doc:"A public key whose private key signs elsewhere, instead of private_key. It may be a DNS record, its p= value, PEM, or a DNSKEY record."`
	Selector   string       `json:"selector,omitempty" maxLength:"63" doc:"The key's selector, in delegated mode. Left out: a new one; a public key needs it. In CNAME mode authd chooses it."`
	Reason     string       `json:"reason,omitempty" maxLength:"500" doc:"Why, for the audit."`
}

// An OldKeyAction determines what happens to the key that a rotation replaces.
type OldKeyAction string

// The values of [OldKeyAction].
const (
	// OldKeyRetire keeps the key published for mail in transit, as in a normal rotation.
	OldKeyRetire OldKeyAction = "retire"
	// OldKeyRevoke revokes the key as soon as the next key signs.
	OldKeyRevoke OldKeyAction = "revoke"
	// OldKeyRevokeWhenSwitched revokes the key when all mail servers have the next key, or after
	// the pool's emergency_wait at the latest. It is the default in an emergency.
	OldKeyRevokeWhenSwitched OldKeyAction = "revoke_when_switched"
)

// A RotateRequest is the body of POST /v1/domains/{domain}/rotate.
type RotateRequest struct {
	From         string       `json:"from,omitempty" maxLength:"63" doc:"The selector that you saw signing. If another key already signs, nothing happens. Left out: all active keys."`
	Rollback     bool         `json:"back,omitempty" doc:"Let the previous key sign again, within the pool's rollback window, and only while that key is retired: a revoked key never signs again. The newer key is retired then."`
	Emergency    bool         `json:"emergency,omitempty" doc:"The key was stolen. The next key signs as soon as it is ready. Needs a reason."`
	OldKeyAction OldKeyAction `json:"old,omitempty" enum:"retire,revoke,revoke_when_switched" doc:"What happens to the old key in an emergency. revoke_when_switched, the default: it is revoked when all mail servers have the next key, after the pool's emergency_wait at the latest. revoke: it is revoked when the next key begins to sign. retire: it ends as in a normal rotation."`
	Compromised  string       `json:"compromised,omitempty" enum:"key,store" doc:"What was stolen. key, the default: the active key. store: all keys, so the standby is revoked too, and a new key is made first. expected_at says when it signs."`
	Reason       string       `json:"reason,omitempty" maxLength:"500" doc:"Why, for the audit. An emergency needs it."`
}

// A RotateResponse is the result of a key rotation, together with the updated domain.
type RotateResponse struct {
	ActiveSelectors   []string `json:"signs" nullable:"false" example:"[\"2612-jje2m2\"]" doc:"Selectors of the keys that sign now: one for each algorithm."`
	PreviousSelectors []string `json:"before" nullable:"false" example:"[\"2612-ku6ekc\"]" doc:"Selectors of the keys that signed before them. These stay in DNS until the last mail that they signed has arrived."`
	RequiredRecords   []string `json:"customer_must" nullable:"false" doc:"Record names. The customer has to add one of them before the next key can sign. Empty: the customer has to do nothing."`
	Domain
	Emergency *EmergencyResult `json:"emergency,omitempty" doc:"The result of an emergency rotation; absent otherwise."`
}

// An EmergencyResult describes what an emergency rotation has done and what it still waits for.
type EmergencyResult struct {
	Active           []string     `json:"active" nullable:"false" doc:"Selectors that sign now."`
	Old              []string     `json:"old" nullable:"false" doc:"Selectors of the keys that are replaced. While they wait for the next key, they are in active too."`
	OldKeyAction     OldKeyAction `json:"old_becomes" enum:"retire,revoke,revoke_when_switched"`
	WaitsFor         string       `json:"waits_for" doc:"What the switch still waits for. It then happens automatically. Empty: the switch is done."`
	ReadyAt          *time.Time   `json:"ready_at" doc:"When the switch will happen. Null: it is done, or the time is not known yet."`
	ExpectedAt       *time.Time   `json:"expected_at" doc:"When the switch will happen, if the next key is made and confirmed without delay. Null: it is done."`
	Revoked          []string     `json:"revoked" nullable:"false" doc:"Other keys that this request revoked, because they were stolen too: the next keys and, with old: revoke, older keys that were still published."`
	OlderSelectors   []string     `json:"older" nullable:"false" doc:"Earlier keys that still verify mail in transit. This request does not revoke them. If one may be stolen too, revoke it."`
	ExposureEndsAt   *time.Time   `json:"exposure_ends_at" doc:"When the old key will have expired from all caches. Until then, a thief's signature may verify. Null: not known yet."`
	MailAtRisk       string       `json:"mail_at_risk" doc:"Which mail fails DKIM, in words."`
	RemainingTXTKeys []string     `json:"still_pasted" nullable:"false" doc:"TXT records in the customer's DNS that have a stolen key. authd cannot change them. Until the customer deletes them, the thief can sign."`
	SPFAligns        bool         `json:"spf_aligns" doc:"SPF passes for the From: domain, even while receivers cannot verify the signature."`
	SignersOnOldKey  []Signer     `json:"signers_on_old" nullable:"false" doc:"Mail servers that may still sign with an old key: they have fetched it within signer_hold, and no newer one."`
	UnreachableNodes []string     `json:"silent_nodes" nullable:"false" doc:"Nodes that did not say which mail servers fetched keys. So signers_on_old may not be complete."`
	RevokedForSlot   []string     `json:"revoked_for_slot" nullable:"false" doc:"Older keys that this request revoked, because all three selectors were in use."`
}

// A RevokeRequest is the body of POST /v1/domains/{domain}/keys/{selector}/revoke.
type RevokeRequest struct {
	Reason string `json:"reason" minLength:"1" maxLength:"500"`
	Force  bool   `json:"force,omitempty" doc:"Revoke the only key that can sign. Needs scope admin."`
}

// A RollbackRequest holds the arguments of [Client.RollBackKey].
type RollbackRequest struct {
	// From is the selector that the caller expects to be active. If another key is active, nothing
	// happens. If From is empty, all active keys that can be rolled back are.
	From   string
	Reason string // for the audit log
}

// A KeyDetail is one key together with the usage that the nodes have observed.
type KeyDetail struct {
	Key
	Domain       string   `json:"domain" example:"send.customer.example"`
	ID           string   `json:"id"`
	Usage        KeyUsage `json:"use"`
	SafeToRevoke bool     `json:"safe_to_revoke" doc:"Revoking it now breaks no mail, as far as authd knows."`
	Reason       string   `json:"why" doc:"Why it is, or is not, safe to revoke, in words."`
}

// KeyUsage holds the DNS queries and fetches of a key that the serving nodes have observed.
type KeyUsage struct {
	UnreachableNodes  []string          `json:"silent_nodes" nullable:"false" doc:"Nodes that did not report their counts. So the other fields may be incomplete, and no key is revoked by schedule."`
	CountedSince      *time.Time        `json:"counted_since" doc:"The counts are complete from this time on; null if no node answered."`
	LastQueriedAt     *time.Time        `json:"last_asked" doc:"Last query for its record. Counted while it is retired and while it is revoked."`
	QueriesByDay      []DailyQueryCount `json:"asked" nullable:"false" doc:"Queries per day (UTC), the latest first."`
	LastFetchedAt     *time.Time        `json:"last_handed_out" doc:"When a mail server last fetched the private key, or may have done so."`
	Signers           []KeySigner       `json:"signers" nullable:"false" doc:"The mail servers that it was given to."`
	SignersIncomplete bool              `json:"signers_unsure" doc:"Other mail servers may have fetched it too, because a node lost count."`
}

// A DailyQueryCount is the number of DNS queries for a key's record on one day.
type DailyQueryCount struct {
	Day     string `json:"day" format:"date" example:"2026-11-20"`
	Queries uint32 `json:"queries"`
}

// A KeySigner is a mail server that has fetched a key or reported using it.
type KeySigner struct {
	Signer
	FetchedAt         *time.Time `json:"at" doc:"When it last fetched this key, or said that it signs with it; null: never."`
	NewerKeyFetchedAt *time.Time `json:"later_at" doc:"When it last fetched a later key of the domain. With a name: when it last said that it does not sign with this key. null: never."`
}

// MayUseKey reports whether the mail server may still sign with the key.
func (s KeySigner) MayUseKey() bool {
	return s.FetchedAt != nil && (s.NewerKeyFetchedAt == nil || s.FetchedAt.After(*s.NewerKeyFetchedAt))
}

// A KeyBlocker is a node or a signer that a key's next step waits for.
type KeyBlocker struct {
	Node   string    `json:"node,omitempty" example:"node-3" doc:"A node, or a secondary. Tenants do not see the names of nodes."`
	Signer *Signer   `json:"signer,omitempty"`
	Since  time.Time `json:"since" doc:"For a signer: when it last fetched the key."`
	Reason string    `json:"why"`
}

// A Signer identifies a mail server or vendor connector, by access token and by name or address.
type Signer struct {
	Name    string `json:"name,omitempty" example:"mx-1" doc:"What the mail server calls itself. It says which keys it signs with. Absent: authd goes by the keys that it fetched."`
	Token   string `json:"token" doc:"Id of the access token. Empty: a mail server of the platform, which tenants do not see."`
	Address string `json:"address" example:"192.0.2.25" doc:"Its client address; for IPv6, the /64. Mail servers behind one address count as one, unless each has a token of its own. others: further addresses of the token, which are too many to tell apart. Empty: a node's own socket, or a mail server with a name."`
}

// String returns a description of the signer for people.
func (s Signer) String() string {
	switch {
	case s.Token == "":
		return s.Name
	case s.Address == "" && s.Name != "":
		return s.Name + " (" + s.Token + ")"
	case s.Address == "":
		return s.Token
	case s.Address == "others":
		return s.Token + " at further addresses"
	}
	return s.Token + " at " + s.Address
}

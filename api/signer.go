package api

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"iter"
	"net/http"
	"strconv"
	"time"
)

// SigningChanges is a part of what mail servers follow: first all From: domains, then each change. The
// rules for a program are in docs/signing.md.
type SigningChanges struct {
	Items    []FromDomainKeys `json:"items" nullable:"false" doc:"Each item fully describes one From: domain, and replaces earlier items for it."`
	Next     string           `json:"next" doc:"Pass this as after in the next request, to any node. Save it with the items."`
	First    bool             `json:"first,omitempty" doc:"The list of all From: domains begins here. When it is complete, forget the domains that it does not have."`
	Complete bool             `json:"complete" doc:"false: the list of all From: domains continues in the next reply."`
}

// Values of SignedFrom.NoKey.
const (
	NoKeyDelay  = "delay"
	NoKeyReject = "refuse"
)

// SignedFrom says which keys sign the mail From: one domain.
type FromDomainKeys struct {
	From             string            `json:"from" example:"customer.example" doc:"The domain of the From: address."`
	Tenant           string            `json:"tenant,omitempty" example:"acme" doc:"Only for mail that this tenant sends. Absent: your token need not name the tenant when it asks for keys."`
	Domain           string            `json:"domain,omitempty" example:"send.customer.example" doc:"The customer's domain that signs. Absent: none signs any more."`
	Delegated        bool              `json:"delegated,omitempty" doc:"The customer delegated Domain to authd. Then authd can publish the records of a mail vendor there."`
	RegisteredDomain string            `json:"registered,omitempty" doc:"The registered domain that From is in. Absent: it is From. Use it to share limited capacity fairly: accounts are free, but registered domains cost money."`
	Selectors        []SigningSelector `json:"selectors" nullable:"false" doc:"The keys that sign now, without their private keys. Empty: do not sign, and delete older keys."`
	Imported         bool              `json:"imported,omitempty" doc:"Domain signs with an imported key. Never give it to a mail vendor. A token that is limited to a tenant or to pools gets no selectors, and no_key is delay."`
	Replaced         []string          `json:"replaced,omitempty" nullable:"false" doc:"The sums of older keys of Domain that a planned rotation replaced, and whose signatures receivers still accept. If you sign with a key that is neither here nor in selectors, it may be stolen: change it before all others."`
	VendorKeys       []VendorKeys      `json:"at_vendors,omitempty" nullable:"false" doc:"What the connectors of mail vendors last reported about Domain. It is as old as this item. A connector that lost its disk continues from there. A tenant's own token does not get it."`
	NoKey            string            `json:"no_key,omitempty" enum:"delay,refuse" doc:"Only without selectors. delay: the customer's DNS does not have the records yet, or this token may not use the imported key. Delay mail From: this domain or a name below it, if no other item signs it. refuse: the tenant is suspended. Refuse mail From: this domain or a name below it, whatever other items say. Absent: forget the domain. Refuse mail that no item signs."`
}

// SigningSelector is a key by its name.
type SigningSelector struct {
	Selector  string `json:"selector" example:"2611-rhrzwr"`
	Domain    string `json:"domain" doc:"The d= of this signature."`
	Algorithm string `json:"alg" enum:"rsa,ed25519"`
	Checksum  string `json:"sum" doc:"Distinguishes the key from others that had the same selector: the first 16 characters of the base64url of the SHA-256 of the record's p=."`
}

// KeySum is SigningSelector.Sum of a key with this p= in its record.
func KeyChecksum(public string) string {
	sum := sha256.Sum256([]byte(public))
	return base64.RawURLEncoding.EncodeToString(sum[:12])
}

// SigningChangesAfter reads one part of the feed: the beginning of the list if after is empty. If there is
// nothing new, the node waits for up to wait seconds.
func (c *Client) SigningChangesAfter(ctx context.Context, after string, wait int) (SigningChanges, error) {
	req := newRequest(http.MethodGet, v1Path("dkim", "changes"))
	req.query.Set("wait", strconv.Itoa(wait))
	if after != "" {
		req.query.Set("after", after)
	}
	return doJSON[SigningChanges](ctx, c, req, nil)
}

// FollowSigning follows which keys sign mail, from a place in the feed on (Next), or from the beginning if after
// is empty. It asks any node, so it misses nothing when a node ends. If the place is not remembered any more, it begins
// anew: the next part has First. It yields an error when no node answered for as long as Config.Patience, and then
// tries again if the caller goes on. A part without news has no items; it shows that the cluster answers.
func (c *Client) FollowSigningChanges(ctx context.Context, after string) iter.Seq2[SigningChanges, error] {
	return func(yield func(SigningChanges, error) bool) {
		for ctx.Err() == nil {
			batch, err := c.SigningChangesAfter(ctx, after, MaxLongPollSeconds)
			if p, ok := errors.AsType[*Problem](err); ok && p.Code == CodeGone && after != "" {
				after = ""
				continue
			}
			if err == nil {
				after = batch.Next
			}
			if ctx.Err() != nil || !yield(batch, err) {
				return
			}
			if err != nil { // a refusal comes at once
				time.Sleep(maxRetryBackoff)
			}
		}
	}
}

// SigningWait is for how many seconds at most a node waits for something new to tell.
const MaxLongPollSeconds = 20

// SignerHeader is the header in which a mail server that says which keys it uses sends its name.
const SignerHeader = "Authd-Signer"

// KeysInUse says which keys a mail server signs with now: the body of POST /v1/signers/{name}/in-use.
type KeyUsageReport struct {
	Items []DomainKeyUsage `json:"items" nullable:"false" maxItems:"1000" doc:"The domains that changed. Now and then, send all of them: a node may have lost count."`
	Queue *VendorQueue     `json:"queue,omitempty" doc:"Only for a mail vendor: what is still to do there."`
	// Account comes with each report of a vendor's connector, once a minute at least.
	Account *VendorAccount `json:"account,omitempty" doc:"Only for a mail vendor: the state of the whole account. Report it once a minute, even without items: if a connector is silent, its domains' state becomes unknown."`
}

// Values of VendorAccount.Problem.
const (
	AccountKeyRejected       = "access_key"
	AccountMissingPermission = "rights"
	AccountSuspended         = "suspended"
	AccountSandbox           = "sandbox"
	AccountFull              = "full"
	AccountUnreachable       = "silent"
	ConnectorStopped         = "stopped"
	AccountTooManyKeys       = "many_keys"
)

// VendorAccount says how an account at a mail vendor stands, whatever its domains do.
type VendorAccount struct {
	Kind    string `json:"kind" maxLength:"32" pattern:"^[a-z0-9_-]*$" example:"ses" doc:"The vendor, as in a pool's vendor field."`
	Problem string `json:"problem,omitempty" enum:"access_key,rights,suspended,sandbox,full,silent,stopped,many_keys" doc:"access_key: the vendor refuses the access key. rights: the access key lacks a right. suspended: the account may not send. sandbox: the account sends only to addresses that were confirmed there. full: it has no room for more domains. silent: the vendor does not answer. stopped: somebody stopped the connector. many_keys: the vendor wants unusually many new keys of its own in DNS, and they wait for staff. authd sets this value, not a connector. Absent: nothing is wrong."`
	Message string `json:"message,omitempty" maxLength:"300" doc:"What the vendor says of the problem."`
}

// AccountProblem says what a problem of VendorAccount means, with the vendor as the subject, and what ends it.
func DescribeAccountProblem(problem string) (meaning, remedy string) {
	switch problem {
	case AccountKeyRejected:
		return "refuses the access key of its connector", "Make a new access key at the vendor, and write it into account_key_file. The connector reads it by itself."
	case AccountMissingPermission:
		return "says that the access key of its connector lacks a right", "Give the access key the rights in docs/vendors.md. authd-connector check names those that it lacks."
	case AccountSuspended:
		return "has suspended the account", "Ask the vendor why. Until then, send through another vendor."
	case AccountSandbox:
		return "sends only to addresses that were confirmed there", "Ask the vendor for production access."
	case AccountFull:
		return "has no room for more domains in the account", "Delete domains there that nobody uses, ask for a higher quota, or use another region."
	case AccountUnreachable:
		return "does not answer", "See whether the vendor has an outage. Until then, send through another vendor."
	case AccountTooManyKeys:
		return "wants to publish unusually many new keys", "If its connector's token was stolen: authd token revoke ID --compromised. If you expect the keys, for example after an import: authd signer allow NAME"
	case ConnectorStopped:
		return "gets no keys, because somebody stopped its connector", "Start the connector again: systemctl start authd-dns-connector, where it runs."
	}
	return "has a problem with the account: " + problem, "authd-connector check, where the connector runs, says what is wrong." // of a newer connector
}

// LeaveVendor says what an operator who has left a mail vendor still has to do.
func VendorExitAdvice(name string) string {
	return "If you left this vendor, its keys are still valid. To end them: authd signer forget " + name
}

// VendorQueue says how long a mail vendor needs until it has all keys.
type VendorQueue struct {
	Domains int       `json:"domains" minimum:"0" example:"9312" doc:"How many domains wait for a key there, or for the vendor to find the key's record."`
	DoneAt  time.Time `json:"done_at" doc:"When the last of them is expected to be ready."`
}

// KeysAtVendor says which keys of a domain a mail vendor has, and how the domain stands there.
type VendorKeys struct {
	Name string `json:"name" example:"ses-eu-west-1" doc:"What the vendor's connector calls itself."`
	VendorStatus
	Keys []SigningSelector `json:"keys" nullable:"false" doc:"The keys that the vendor may sign with, the latest last. The sum of a revoked key is that of an empty p=."`
}

// DomainInUse says which keys of one domain a mail server signs with now.
type DomainKeyUsage struct {
	Domain    string        `json:"domain" maxLength:"254" example:"send.customer.example" doc:"The d= of the signatures."`
	Selectors []string      `json:"selectors" nullable:"false" maxItems:"16" example:"[\"2611-rhrzwr\"]" doc:"All keys of the domain that the server signs with. Empty: none."`
	Checksums []string      `json:"sums,omitempty" nullable:"false" maxItems:"16" doc:"The sum of each of these keys. Without it, a new key with the selector of an old one counts as in use too."`
	Vendor    *VendorStatus `json:"vendor,omitempty" doc:"Only for a mail vendor, such as Amazon SES: the domain's state there. It needs an access token of the platform. While nodes are upgraded to this release, it is not kept. Absent, and selectors empty: the vendor does not have the domain any more."`
}

// Values of AtVendor.State.
const (
	VendorReady   = "ready"
	VendorWaiting = "waiting"
	VendorFailed  = "failed"
)

// AtVendor says how a domain stands at a mail vendor.
type VendorStatus struct {
	State  string `json:"state" enum:"ready,waiting,failed" doc:"ready: the vendor signs the domain's mail with a key that receivers accept. waiting: it will, without anybody's help. failed: somebody has to do something."`
	Reason string `json:"reason,omitempty" maxLength:"300" example:"SES says PENDING of the DKIM record" doc:"Why the domain is not ready, for people."`
}

// DomainVendor says how a domain stands at one mail vendor.
type DomainVendor struct {
	Name string `json:"name" example:"ses-eu-west-1" doc:"What the vendor's connector calls itself."`
	VendorStatus
	Since time.Time `json:"since" doc:"Since when the domain has this state there."`
}

// Vendor is an account at a mail vendor, which sends customers' mail.
type Vendor struct {
	Name       string       `json:"name" example:"ses-eu-west-1"`
	Ready      int          `json:"ready" doc:"How many domains are ready there."`
	Waiting    int          `json:"waiting" doc:"How many will be, without anybody's help."`
	Failed     int          `json:"failed" doc:"How many need somebody's help."`
	Unknown    int          `json:"unknown" doc:"How many have an unknown state, because the connector is silent."`
	Queue      *VendorQueue `json:"queue,omitempty" doc:"What is still to do there. Absent: nothing."`
	ReportedAt time.Time    `json:"reported_at" doc:"When its connector last reported, to within two minutes."`
	// Silent is decided by the node, so that all who show it agree.
	ConnectorUnresponsive bool          `json:"silent" doc:"The connector has not reported for five minutes, so the domains' state there is unknown."`
	Account               VendorAccount `json:"account" doc:"The state of the whole account."`
	Since                 *time.Time    `json:"since" doc:"Since when the account has this problem, or has none. null: its connector has not reported its state."`
}

// SignerList is all mail servers that the nodes have heard of.
type SignerList struct {
	Items            []SignerStatus `json:"items" nullable:"false"`
	Vendors          []Vendor       `json:"vendors" nullable:"false" doc:"The mail vendors. They are in the list until somebody has authd forget them."`
	UnreachableNodes []string       `json:"silent_nodes" nullable:"false" doc:"Nodes that did not answer. A mail server may have asked them later than the list says."`
	OldKeysKnown     bool           `json:"old_keys_known" doc:"false: no leader answered, so nobody knows old_keys."`
}

// SignerState says how far behind a mail server is.
type SignerStatus struct {
	Signer
	TokenNote     string     `json:"token_note,omitempty" doc:"The note of its access token."`
	TokenValid    bool       `json:"token_valid" doc:"false: its token was revoked or has expired, so it gets no keys."`
	LastRequestAt time.Time  `json:"seen_at" doc:"Its last request with a valid token."`
	SyncedAt      *time.Time `json:"current_at" doc:"It knows all signing key changes up to this time. null: it does not follow them, and asks for a key when it needs it."`
	OldKeys       int        `json:"old_keys" doc:"How many keys it may still sign with although they were revoked, or replaced in an emergency, more than two minutes ago. Receivers refuse that mail."`
	OldKeysSince  *time.Time `json:"old_since" doc:"When the first of these keys ended. null: there is none."`
}

// Signers lists the mail servers.
func (c *Client) Signers(ctx context.Context) (SignerList, error) {
	return doGet[SignerList](ctx, c, v1Path("signers"))
}

// ForgetVendor has the cluster forget a mail vendor whose account is gone.
func (c *Client) ForgetVendor(ctx context.Context, name string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("signers", name), nil, options)
	return err
}

// VendorRecords are the records that a mail vendor with keys of its own, such as Postmark, wants for a domain.
type VendorRecords struct {
	Items []VendorRecord `json:"items" nullable:"false" maxItems:"10"`
}

// VendorRecord is one of them.
type VendorRecord struct {
	Name  string `json:"name" maxLength:"254" example:"20261223093000pm._domainkey" doc:"Relative to the domain."`
	Type  string `json:"type" maxLength:"20" example:"TXT"`
	Value string `json:"value,omitempty" maxLength:"4096" doc:"Absent: the vendor does not need the record any more."`
}

// PutVendorRecords publishes what the vendor whose connector has the name Config.Signer wants for a domain.
func (c *Client) PutVendorRecords(ctx context.Context, domain string, in VendorRecords, options ...Option) error {
	req := newRequest(http.MethodPut, v1Path("signers", c.config.SignerName, "records", domain))
	_, err := doJSON[struct{}](ctx, c, req, req.setBodyAndOptions(in, options))
	return err
}

// DropVendorRecords removes the records of a mail vendor from a domain.
func (c *Client) RemoveVendorRecords(ctx context.Context, name, domain string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("signers", name, "records", domain), nil, options)
	return err
}

// AllowVendorKeys lets the connector of a mail vendor publish any number of new keys for a day.
func (c *Client) AllowVendorKeys(ctx context.Context, name string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodPost, v1Path("signers", name, "allow"), nil, options)
	return err
}

// KeysInUseNoted is the reply to KeysInUse.
type KeyUsageResponse struct {
	Unknown []string `json:"unknown" nullable:"false" doc:"Domains that no longer exist, or whose keys the token does not get. The others were noted."`
}

// ReportInUse says which keys the mail server with the name Config.Signer signs with.
func (c *Client) ReportKeyUsage(ctx context.Context, in KeyUsageReport) (KeyUsageResponse, error) {
	req := newRequest(http.MethodPost, v1Path("signers", c.config.SignerName, "in-use"))
	req.idempotent = true
	return doJSON[KeyUsageResponse](ctx, c, req, req.setBodyAndOptions(in, nil))
}

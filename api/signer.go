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

// SigningChanges is one batch of the feed that mail servers follow. The feed first lists all From
// domains, and then each change. docs/signing.md describes the protocol.
type SigningChanges struct {
	Items    []FromDomainKeys `json:"items" nullable:"false" doc:"Each item fully describes one From: domain, and replaces earlier items for it."`
	Next     string           `json:"next" doc:"Pass this as after in the next request, to any node. Save it with the items."`
	First    bool             `json:"first,omitempty" doc:"The list of all From: domains begins here. When it is complete, forget the domains that it does not have."`
	Complete bool             `json:"complete" doc:"false: the list of all From: domains continues in the next reply."`
}

// Values of [FromDomainKeys.NoKey].
const (
	NoKeyDelay  = "delay"
	NoKeyReject = "refuse"
)

// FromDomainKeys lists the keys that sign mail with one From domain.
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

// A SigningSelector identifies a signing key without its private part.
type SigningSelector struct {
	Selector  string `json:"selector" example:"2611-rhrzwr"`
	Domain    string `json:"domain" doc:"The d= of this signature."`
	Algorithm string `json:"alg" enum:"rsa,ed25519"`
	Checksum  string `json:"sum" doc:"Distinguishes the key from others that had the same selector: the first 16 characters of the base64url of the SHA-256 of the record's p=."`
}

// KeyChecksum returns the [SigningSelector.Checksum] of the key whose DNS record has the given p=
// value.
func KeyChecksum(public string) string {
	sum := sha256.Sum256([]byte(public))
	return base64.RawURLEncoding.EncodeToString(sum[:12])
}

// SigningChangesAfter returns the batch of the feed that follows the cursor after, or the first
// batch if after is empty. If there is nothing new, the node waits for up to wait seconds.
func (c *Client) SigningChangesAfter(ctx context.Context, after string, wait int) (SigningChanges, error) {
	req := newRequest(http.MethodGet, v1Path("dkim", "changes"))
	req.query.Set("wait", strconv.Itoa(wait))
	if after != "" {
		req.query.Set("after", after)
	}
	return doJSON[SigningChanges](ctx, c, req, nil)
}

// FollowSigningChanges iterates over the feed of signing keys, starting at the cursor after, or at
// the beginning if after is empty. A cursor is valid on every node, so a node failure loses no
// changes. If the cursor has expired, the feed restarts with a batch that has First set. A batch
// without items shows that the cluster is reachable.
//
// The iterator yields an error if no node responds within [Config.RetryTimeout], and retries if the
// caller continues.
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
			if err != nil {
				// A rejection returns immediately, so wait to avoid a busy loop.
				time.Sleep(maxRetryBackoff)
			}
		}
	}
}

// MaxLongPollSeconds is the longest time that a node waits for new signing changes before it
// responds.
const MaxLongPollSeconds = 20

// SignerHeader is the request header that holds the name of a mail server that reports its key
// usage.
const SignerHeader = "Authd-Signer"

// A KeyUsageReport lists the keys that a mail server currently signs with. It is the body of POST
// /v1/signers/{name}/in-use.
type KeyUsageReport struct {
	Items []DomainKeyUsage `json:"items" nullable:"false" maxItems:"1000" doc:"The domains that changed. Now and then, send all of them: a node may have lost count."`
	Queue *VendorQueue     `json:"queue,omitempty" doc:"Only for a mail vendor: what is still to do there."`
	// Account is set in every report from a vendor's connector, which reports at least once a
	// minute.
	Account *VendorAccount `json:"account,omitempty" doc:"Only for a mail vendor: the state of the whole account. Report it once a minute, even without items: if a connector is silent, its domains' state becomes unknown."`
}

// Values of [VendorAccount.Problem].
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

// A VendorAccount is the status of an account at a mail vendor, independent of its domains.
type VendorAccount struct {
	Kind    string `json:"kind" maxLength:"32" pattern:"^[a-z0-9_-]*$" example:"ses" doc:"The vendor, as in a pool's vendor field."`
	Problem string `json:"problem,omitempty" enum:"access_key,rights,suspended,sandbox,full,silent,stopped,many_keys" doc:"access_key: the vendor refuses the access key. rights: the access key lacks a right. suspended: the account may not send. sandbox: the account sends only to addresses that were confirmed there. full: it has no room for more domains. silent: the vendor does not answer. stopped: somebody stopped the connector. many_keys: the vendor wants unusually many new keys of its own in DNS, and they wait for staff. authd sets this value, not a connector. Absent: nothing is wrong."`
	Message string `json:"message,omitempty" maxLength:"300" doc:"What the vendor says of the problem."`
}

// DescribeAccountProblem explains a value of [VendorAccount.Problem]. meaning completes a sentence
// whose subject is the vendor, and remedy tells the operator what to do.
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
	return "has a problem with the account: " + problem, "authd-connector check, where the connector runs, says what is wrong." // a value from a newer connector
}

// VendorExitAdvice returns the instructions for an operator who has stopped using the named mail
// vendor.
func VendorExitAdvice(name string) string {
	return "If you left this vendor, its keys are still valid. To end them: authd signer forget " + name
}

// A VendorQueue describes the backlog of domains that wait for a key at a mail vendor.
type VendorQueue struct {
	Domains int       `json:"domains" minimum:"0" example:"9312" doc:"How many domains wait for a key there, or for the vendor to find the key's record."`
	DoneAt  time.Time `json:"done_at" doc:"When the last of them is expected to be ready."`
}

// VendorKeys holds the keys that a mail vendor has for a domain, and the domain's status there.
type VendorKeys struct {
	Name string `json:"name" example:"ses-eu-west-1" doc:"What the vendor's connector calls itself."`
	VendorStatus
	Keys []SigningSelector `json:"keys" nullable:"false" doc:"The keys that the vendor may sign with, the latest last. The sum of a revoked key is that of an empty p=."`
}

// DomainKeyUsage lists the keys of one domain that a mail server currently signs with.
type DomainKeyUsage struct {
	Domain    string        `json:"domain" maxLength:"254" example:"send.customer.example" doc:"The d= of the signatures."`
	Selectors []string      `json:"selectors" nullable:"false" maxItems:"16" example:"[\"2611-rhrzwr\"]" doc:"All keys of the domain that the server signs with. Empty: none."`
	Checksums []string      `json:"sums,omitempty" nullable:"false" maxItems:"16" doc:"The sum of each of these keys. Without it, a new key with the selector of an old one counts as in use too."`
	Vendor    *VendorStatus `json:"vendor,omitempty" doc:"Only for a mail vendor, such as Amazon SES: the domain's state there. It needs an access token of the platform. While nodes are upgraded to this release, it is not kept. Absent, and selectors empty: the vendor does not have the domain any more."`
}

// A VendorState is the state of a domain at a mail vendor.
type VendorState string

// The values of [VendorState].
const (
	VendorReady   VendorState = "ready"   // the vendor signs with a key that receivers accept
	VendorWaiting VendorState = "waiting" // the domain will become ready without intervention
	VendorFailed  VendorState = "failed"  // a problem must be fixed
	VendorRemoved VendorState = "removed" // the vendor no longer has it; only in a [VendorEvent]
)

// A VendorStatus is the status of a domain at a mail vendor.
type VendorStatus struct {
	State  VendorState `json:"state" enum:"ready,waiting,failed" doc:"ready: the vendor signs the domain's mail with a key that receivers accept. waiting: it will, without anybody's help. failed: somebody has to do something."`
	Reason string      `json:"reason,omitempty" maxLength:"300" example:"SES says PENDING of the DKIM record" doc:"Why the domain is not ready, for people."`
}

// A DomainVendor is the status of a domain at one named mail vendor, and the time since which it
// has had that status.
type DomainVendor struct {
	Name string `json:"name" example:"ses-eu-west-1" doc:"What the vendor's connector calls itself."`
	VendorStatus
	Since time.Time `json:"since" doc:"Since when the domain has this state there."`
}

// A Vendor is an account at a mail vendor that sends customers' mail.
type Vendor struct {
	Name       string       `json:"name" example:"ses-eu-west-1"`
	Ready      int          `json:"ready" doc:"How many domains are ready there."`
	Waiting    int          `json:"waiting" doc:"How many will be, without anybody's help."`
	Failed     int          `json:"failed" doc:"How many need somebody's help."`
	Unknown    int          `json:"unknown" doc:"How many have an unknown state, because the connector is silent."`
	Queue      *VendorQueue `json:"queue,omitempty" doc:"What is still to do there. Absent: nothing."`
	ReportedAt time.Time    `json:"reported_at" doc:"When its connector last reported, to within two minutes."`
	// ConnectorUnresponsive is computed by the server, so that all clients agree on it.
	ConnectorUnresponsive bool          `json:"silent" doc:"The connector has not reported for five minutes, so the domains' state there is unknown."`
	Account               VendorAccount `json:"account" doc:"The state of the whole account."`
	Since                 *time.Time    `json:"since" doc:"Since when the account has this problem, or has none. null: its connector has not reported its state."`
}

// A SignerList holds all mail servers and mail vendors that the nodes know of.
type SignerList struct {
	Items            []SignerStatus `json:"items" nullable:"false"`
	Vendors          []Vendor       `json:"vendors" nullable:"false" doc:"The mail vendors. They are in the list until somebody has authd forget them."`
	UnreachableNodes []string       `json:"silent_nodes" nullable:"false" doc:"Nodes that did not answer. A mail server may have asked them later than the list says."`
	OldKeysKnown     bool           `json:"old_keys_known" doc:"false: no leader answered, so nobody knows old_keys."`
}

// A SignerStatus describes how up to date a mail server's keys are.
type SignerStatus struct {
	Signer
	TokenNote     string     `json:"token_note,omitempty" doc:"The note of its access token."`
	TokenValid    bool       `json:"token_valid" doc:"false: its token was revoked or has expired, so it gets no keys."`
	LastRequestAt time.Time  `json:"seen_at" doc:"Its last request with a valid token."`
	SyncedAt      *time.Time `json:"current_at" doc:"It knows all signing key changes up to this time. null: it does not follow them, and asks for a key when it needs it."`
	OldKeys       int        `json:"old_keys" doc:"How many keys it may still sign with although they were revoked, or replaced in an emergency, more than two minutes ago. Receivers refuse that mail."`
	OldKeysSince  *time.Time `json:"old_since" doc:"When the first of these keys ended. null: there is none."`
}

// Signers returns the known mail servers and mail vendors.
func (c *Client) Signers(ctx context.Context) (SignerList, error) {
	return doGet[SignerList](ctx, c, v1Path("signers"))
}

// ForgetVendor removes a mail vendor whose account no longer exists from the cluster's state.
func (c *Client) ForgetVendor(ctx context.Context, name string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("signers", name), nil, options)
	return err
}

// VendorRecords holds the DNS records that a mail vendor with its own keys, such as Postmark,
// requires for a domain.
type VendorRecords struct {
	Items []VendorRecord `json:"items" nullable:"false" maxItems:"10"`
}

// A VendorRecord is one DNS record that a mail vendor requires.
type VendorRecord struct {
	Name  string `json:"name" maxLength:"254" example:"20261223093000pm._domainkey" doc:"Relative to the domain."`
	Type  string `json:"type" maxLength:"20" example:"TXT"`
	Value string `json:"value,omitempty" maxLength:"4096" doc:"Absent: the vendor does not need the record any more."`
}

// PutVendorRecords publishes a mail vendor's records for a domain. [Config.SignerName] names the
// vendor's connector.
func (c *Client) PutVendorRecords(ctx context.Context, domain string, in VendorRecords, options ...Option) error {
	req := newRequest(http.MethodPut, v1Path("signers", c.config.SignerName, "records", domain))
	_, err := doJSON[struct{}](ctx, c, req, req.setBodyAndOptions(in, options))
	return err
}

// RemoveVendorRecords removes the named mail vendor's records from a domain.
func (c *Client) RemoveVendorRecords(ctx context.Context, name, domain string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("signers", name, "records", domain), nil, options)
	return err
}

// AllowVendorKeys lets a mail vendor's connector publish any number of new keys for one day.
func (c *Client) AllowVendorKeys(ctx context.Context, name string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodPost, v1Path("signers", name, "allow"), nil, options)
	return err
}

// A KeyUsageResponse is the response to a [KeyUsageReport].
type KeyUsageResponse struct {
	Unknown []string `json:"unknown" nullable:"false" doc:"Domains that no longer exist, or whose keys the token does not get. The others were noted."`
}

// ReportKeyUsage reports which keys the mail server named [Config.SignerName] signs with.
func (c *Client) ReportKeyUsage(ctx context.Context, in KeyUsageReport) (KeyUsageResponse, error) {
	req := newRequest(http.MethodPost, v1Path("signers", c.config.SignerName, "in-use"))
	req.idempotent = true
	return doJSON[KeyUsageResponse](ctx, c, req, req.setBodyAndOptions(in, nil))
}

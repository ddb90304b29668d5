package api

import (
	"context"
	"net/http"
	"strings"
	"time"

	"authd/api/english"
)

// A RotateResult is the response to POST /v1/domains/{domain}/rotate.
type RotateResult struct {
	Rotated    bool   `json:"rotated" doc:"Whether the next key signs now. If not, it will at next_rotation_at."`
	WaitReason string `json:"wait_reason,omitempty" doc:"Why the next key does not sign yet, as text for people."`
	Domain
}

// A Selection chooses the domains of a [Rotation]. Exactly one field is set.
type Selection struct {
	Domains []string `json:"domains,omitempty" maxItems:"5000" doc:"Names or IDs of domains."`
	Tenant  string   `json:"tenant,omitempty" maxLength:"63" doc:"Selects the domains of this tenant."`
	Pool    string   `json:"pool,omitempty" maxLength:"63" doc:"Selects the domains in this pool."`
	All     bool     `json:"all,omitempty" doc:"Selects all domains."`
}

// A StartRotationRequest is the body of POST /v1/rotations.
type StartRotationRequest struct {
	Selection
	Reason string `json:"reason,omitempty" maxLength:"500" doc:"Recorded in the audit log."`
}

// A StartEmergencyRequest is the body of POST /v1/rotations/emergency. By default, all keys that
// have signed count as stolen, because mail servers have had them.
type StartEmergencyRequest struct {
	Selection
	AllKeys     bool   `json:"all_keys,omitempty" doc:"Whether the next keys were stolen too."`
	Selector    string `json:"selector,omitempty" maxLength:"63" doc:"The only key that was stolen, of one domain."`
	AllHolders  bool   `json:"all_holders,omitempty" doc:"With selector, covers every domain that has the same key."`
	StopSigning bool   `json:"stop_signing,omitempty" doc:"Whether to defer mail until a good key can sign."`
	Reason      string `json:"reason" minLength:"1" maxLength:"500" doc:"Recorded in the audit log."`
}

// A Rotation replaces the keys of the selected domains.
type Rotation struct {
	ID string `json:"id" example:"k4vq2m5zr3w7ndax6ehtbc2yfi"`
	Selection
	Selector   string     `json:"selector,omitempty" doc:"The only key that was stolen, of one domain."`
	AllHolders bool       `json:"all_holders,omitempty" doc:"Whether all domains that share one key are selected."`
	Emergency  bool       `json:"emergency" doc:"Whether the old keys were stolen."`
	Reason     string     `json:"reason"`
	Actor      string     `json:"actor" doc:"Token that started the rotation, or local for root on a node."`
	ActorNote  string     `json:"actor_note,omitempty" doc:"Note of that token. Omitted in lists."`
	StartedAt  time.Time  `json:"started_at"`
	FinishedAt *time.Time `json:"finished_at" doc:"Null while the rotation runs."`
	Canceled   bool       `json:"canceled"`
	Revoking   bool       `json:"revoking,omitempty" doc:"Whether an emergency has finished, but name servers or caches may still have the stolen keys. Once it ends, it never begins again."`

	TotalDomains     int `json:"total_domains" doc:"Number of selected domains, without the skipped ones. An estimate during the first moments."`
	DoneDomains      int `json:"done_domains" doc:"Number of domains that have switched. In an emergency, a good key signs there."`
	PostponedDomains int `json:"postponed_domains" doc:"Number of domains that lack a record for the next key. In an emergency, also deleted ones."`
	SkippedDomains   int `json:"skipped_domains,omitempty" doc:"Number of domains that had no key to replace, such as pending or purged ones."`

	Postponed []PostponedDomain `json:"postponed,omitempty" doc:"Up to 20 postponed domains that have still not switched. For an emergency, up to 1,000, without those in exposure.stopped. Omitted in lists."`

	SelectorsFreeAt *time.Time `json:"selectors_free_at,omitempty" doc:"Present if domains wait for a free selector: when the last of them is expected to switch, judging by up to 200. Omitted for an emergency, and in lists."`

	Exposure *Exposure `json:"exposure,omitempty" doc:"Present for an emergency, except in lists."`
}

// A PostponedDomain is a domain that lacks a record for its next key.
type PostponedDomain struct {
	ID   string `json:"id" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa"`
	Name string `json:"name" example:"customer.example"`
}

// DescribeSelection returns a phrase that names the domains of r, such as "pool default".
func (r *Rotation) DescribeSelection() string {
	switch {
	case r.AllHolders:
		return "the domains that share one key"
	case r.Tenant != "":
		return "tenant " + r.Tenant
	case r.Pool != "":
		return "pool " + r.Pool
	case r.All:
		return "all domains"
	case len(r.Domains) == 1:
		return r.Domains[0]
	}
	return english.Count(len(r.Domains), "domain")
}

// A RotationList holds the running and the recently finished rotations, newest first.
type RotationList struct {
	Items []Rotation `json:"items"`
}

// An Exposure is the report on an emergency. It says for how long stolen keys let an attacker forge
// mail, and whose mail has stopped.
type Exposure struct {
	EndsAt    *time.Time        `json:"ends_at" doc:"Time until which forged mail can verify, except with the keys in remaining. Null if unknown."`
	Message   string            `json:"message" doc:"The same for people, or why the time is unknown."`
	Remaining []RemainingAccess `json:"remaining" doc:"Keys that stay valid until a person acts. For an imported key that any emergency has covered, it names up to 64 other domains that still have it."`
	Omitted   int               `json:"omitted,omitempty" doc:"Number of further items that remaining lacks."`

	StillSigning []string `json:"still_signing,omitempty" doc:"Paragraphs for people: where a stolen key still signs, why, until when, and how to stop it sooner."`

	Stopped        []StoppedDomain `json:"stopped,omitempty" doc:"Domains whose mail waits for a key, or is about to."`
	OmittedStopped int             `json:"omitted_stopped,omitempty" doc:"Number of further domains that stopped lacks."`
}

// A StoppedDomain is a domain whose mail waits for a new key.
type StoppedDomain struct {
	Domain    string     `json:"domain" example:"customer.example"`
	ResumesAt *time.Time `json:"resumes_at" doc:"When a key is expected to sign. Null if the customer must add a record."`
}

// RemainingAccess is a DNS record whose key may be stolen, and which an emergency does not remove,
// such as a pasted key. An attacker can use the key until a person acts.
type RemainingAccess struct {
	Record      string           `json:"record" example:"k1._domainkey.customer.example"`
	Responsible ResponsibleParty `json:"responsible" enum:"customer,operator"`
	Remedy      string           `json:"remedy"`
}

// A RevokeCompromisedTokenResult is the response to POST /v1/tokens/{id}/revoke-compromised.
type RevokeCompromisedTokenResult struct {
	Rotation *Rotation `json:"rotation" doc:"Emergency for the keys that the tokens could use. Null if none."`
	Review   string    `json:"review,omitempty" doc:"Which other tokens were revoked, what else the thief could do, and how to review it."`
}

// RotateKey switches a domain to its next key, now or as soon as that key can sign.
func (c *Client) RotateKey(ctx context.Context, domain string, options ...RequestOption) (RotateResult, error) {
	return c.write[RotateResult](ctx, http.MethodPost, v1Path("domains", domain, "rotate"), nil, options)
}

// StartRotation starts a planned rotation of the selected domains.
func (c *Client) StartRotation(ctx context.Context, r StartRotationRequest, opts ...RequestOption) (Rotation, error) {
	return c.write[Rotation](ctx, http.MethodPost, v1Path("rotations"), r, opts)
}

// StartEmergency reports keys of the selected domains as stolen, so that authd replaces and revokes
// them.
func (c *Client) StartEmergency(ctx context.Context, r StartEmergencyRequest, opts ...RequestOption) (Rotation, error) {
	return c.write[Rotation](ctx, http.MethodPost, v1Path("rotations", "emergency"), r, opts)
}

// GetRotation returns the progress of a rotation.
func (c *Client) GetRotation(ctx context.Context, id string) (Rotation, error) {
	return c.get[Rotation](ctx, v1Path("rotations", id))
}

// ListRotations returns the running and the recently finished rotations, newest first.
func (c *Client) ListRotations(ctx context.Context) ([]Rotation, error) {
	return c.getItems[Rotation](ctx, v1Path("rotations"))
}

// CancelRotation ends a planned rotation. Domains that have switched keep their new keys.
func (c *Client) CancelRotation(ctx context.Context, id string, options ...RequestOption) (Rotation, error) {
	return c.write[Rotation](ctx, http.MethodPost, v1Path("rotations", id, "cancel"), nil, options)
}

// CompromisedTokenOptions holds the options of [Client.RevokeCompromisedToken].
type CompromisedTokenOptions struct {
	// OtherTokens holds the IDs of the other tokens that the thief has.
	OtherTokens []string
	// CreatedSince, unless it is zero, is when an admin token may first have been stolen. All tokens
	// that were created from then on are revoked too, except the caller's.
	CreatedSince time.Time
}

// RevokeCompromisedToken revokes stolen tokens, unless they are revoked already, and starts one
// emergency for every key that they could use. Name all tokens of a theft in one call, because a second
// emergency would treat the new keys as stolen too.
func (c *Client) RevokeCompromisedToken(
	ctx context.Context, id string, o CompromisedTokenOptions, options ...RequestOption,
) (RevokeCompromisedTokenResult, error) {
	query := []RequestOption{
		withQuery("other_tokens", strings.Join(o.OtherTokens, ",")),
		withTime("created_since", o.CreatedSince),
	}
	path := v1Path("tokens", id, "revoke-compromised")
	return c.write[RevokeCompromisedTokenResult](ctx, http.MethodPost, path, nil, append(query, options...))
}

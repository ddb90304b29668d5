package domains

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// A keyHandler serves the requests for the keys of a single domain.
type keyHandler struct {
	*request.Writer
	replica               Replica
	keyring               Keyring
	usage                 KeyUsage
	leader                Leader
	staleNodes            staleNodeFinder
	dnsChecker            *DNSChecker
	now                   func() time.Time
	standbyConfirmTimeout time.Duration // see Config.StandbyConfirmTimeout
}

func (h *keyHandler) Register(routes *request.Routes) {
	tags := []string{"Keys"}
	request.Register(routes, huma.Operation{
		OperationID: "rotate-key", Method: http.MethodPost, Path: "/v1/domains/{domain}/rotate", Tags: []string{request.TagCustomers},
		Summary: "Rotate a domain's key now, or roll back to the previous key",
		Description: "Requires a standby key that has reached its `can_activate_at`; before that, the response is 409 with `retry_at`. An emergency " +
			"rotation does not wait: its response lists the completed steps, the pending steps and the mail that is at risk.",
	}, request.AccessApp, h.rotate)
	h.registerShowKey(routes)
	request.Register(routes, huma.Operation{
		OperationID: "revoke-key", Method: http.MethodPost, Path: "/v1/domains/{domain}/keys/{selector}/revoke", Tags: tags,
		Summary: "Revoke a DKIM key immediately",
		Description: "Publishes the key's record with an empty `p=` tag. This is not a rotation. Unless revocation is forced, the active key is " +
			"revoked only if another key of the same algorithm can sign.",
	}, request.AccessApp, h.revoke)
	h.registerImportKey(routes)
}

func (h *keyHandler) rotate(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	Body *api.RotateRequest
}) (*rotateResponse, error) {
	var body api.RotateRequest // an omitted body means a routine rotation
	if in.Body != nil {
		body = *in.Body
	}
	if err := validateRotateRequest(body); err != nil {
		return nil, err
	}
	c := state.RotateKeys{To: state.RotateToNext, FromSelector: body.ExpectedSelector}
	switch {
	case body.Rollback:
		c.To = state.RotateToPrevious
	case body.Emergency:
		c.To = state.RotateEmergency
		c.OldKeyAction = oldKeyAction(body)
		c.KeyStoreCompromised = declaresKeyStoreLeak(body)
	}
	return h.rotateKeys(ctx, in.Domain, in.WaitParam, body.Reason, &c)
}

// rotateKeys completes the command c for the named domain, proposes it and builds the response. The
// state machine decides which keys sign afterwards.
func (h *keyHandler) rotateKeys(ctx context.Context, domain string, wait request.WaitParam, reason string, c *state.RotateKeys) (*rotateResponse, error) {
	d, err := request.FromContext(ctx).FindDomain(domain)
	if err != nil {
		return nil, err
	}
	c.Domain = d.ID
	for _, k := range d.Ring().SigningKeys() {
		if !c.KeyStoreCompromised || c.FromSelector != "" {
			// After a store leak, any key that signs by the time the command is applied is
			// compromised too.
			c.ExpectedActiveKeyIDs = append(c.ExpectedActiveKeyIDs, k.ID)
		}
	}
	result, done, err := h.PreviousIdempotentResult(ctx, wait)
	if err == nil && !done {
		result, err = h.proposeRotation(ctx, wait, reason, d, c)
	}
	if err != nil {
		return nil, err
	}
	st := h.replica.State()
	current, ok := st.Domain(d.ID)
	if !ok {
		return nil, ConcurrentDeletionError(d.ID)
	}
	resp := &rotateResponse{ETag: request.FormatETag(current.ETag()), Body: viewRotateResponse(st, current)}
	if st.Settings().SkipsCacheWait() {
		request.FromContext(ctx).AddWarningHeader("this demo does not wait for DNS caches to expire. In production, a new key is activated only after they have, which can take over an hour")
	}
	if c.To == state.RotateEmergency {
		if !done {
			h.leader.CheckDNSSoon(ctx, d.ID) // the rotation relied on the last DNS check
		}
		resp.Body.Emergency = h.emergencyResult(ctx, st, current, c, result)
		if h.staleNodes.warn(ctx) {
			resp.Body.Emergency.ExposureEndsAt = nil
		}
		warnAboutSharedKeys(ctx, st, d)
	}
	return resp, nil
}

// warnAboutSharedKeys warns the caller about other domains that have the keys with which a domain
// signed before its emergency rotation. An attacker who stole such a key can sign for them too.
func warnAboutSharedKeys(ctx context.Context, st state.State, before *state.Domain) {
	var others []string
	for _, k := range before.Ring().SigningKeys() {
		for d := range st.DomainsWithKey(k.Payload) {
			if d.ID != before.ID && !slices.Contains(others, d.Name.Host()) {
				others = append(others, d.Name.Host())
			}
		}
	}
	if len(others) > 0 {
		const maxListed = 5
		request.FromContext(ctx).AddWarningHeader(fmt.Sprintf("other domains use the same key, such as %s. Replace it there too: authd rotate %s --emergency",
			strings.Join(others[:min(len(others), maxListed)], ", "), others[0]))
	}
}

func viewRotateResponse(st state.State, d *state.Domain) api.RotateResponse {
	out := api.RotateResponse{ActiveSelectors: []string{}, PreviousSelectors: []string{}, RequiredRecords: []string{}, Domain: ViewDomain(st, d)}
	ring := d.Ring()
	for _, k := range ring.SigningKeys() {
		out.ActiveSelectors = append(out.ActiveSelectors, d.Selector(k))
		for _, old := range ring.Keys {
			if old.Algorithm == k.Algorithm && old.RetiredAt != 0 && old.RetiredAt == k.ActivatedAt {
				out.PreviousSelectors = append(out.PreviousSelectors, d.Selector(old))
			}
		}
	}
	if needs := out.RecordNeededForNextKey; needs != nil {
		out.RequiredRecords = needs.CandidateNames
	}
	return out
}

// proposeRotation checks the preconditions of a rotation that has not been applied before, and
// proposes it.
func (h *keyHandler) proposeRotation(ctx context.Context, wait request.WaitParam, reason string, d *state.Domain, c *state.RotateKeys) (result state.Result, err error) {
	if c.To == state.RotateToNext {
		if err := h.dnsChecker.checkStandbyRecords(ctx, h.waitForStandbyConfirmation(ctx, d)); err != nil {
			return result, err
		}
	}
	if err := checkStoreLeakSelector(d, c); err != nil {
		return result, err
	}
	return h.Write(ctx, wait, reason, *c)
}

// validateRotateRequest rejects incompatible options, and an emergency without a reason.
func validateRotateRequest(r api.RotateRequest) error {
	switch {
	case r.CompromiseScope == "all_keys" && !r.Emergency:
		return request.InvalidField("compromise_scope", "compromise_scope all_keys is allowed only in an emergency: set emergency")
	case !r.Emergency && (r.OldKeyAction == api.OldKeyRevokeOnActivation || r.OldKeyAction == api.OldKeyRevokeAfterSignersSwitch):
		return request.InvalidField("old_key_action", "%s is allowed only in an emergency: set emergency, or rotate and then revoke the old key", r.OldKeyAction)
	case r.Rollback && r.Emergency:
		return request.InvalidField("rollback", "an emergency rotation cannot roll back to an older key: omit rollback")
	case r.Emergency && strings.TrimSpace(r.Reason) == "":
		return request.InvalidField("reason", "an emergency rotation requires a reason, which is recorded in the audit log")
	}
	return nil
}

// checkStoreLeakSelector rejects an emergency rotation after a store leak if the caller named a key
// that a planned rotation has since replaced. Such a request would leave the active key in place,
// although it was stolen too.
func checkStoreLeakSelector(d *state.Domain, c *state.RotateKeys) error {
	k, ok := d.KeyBySelector(d.Ring(), c.FromSelector)
	if !c.KeyStoreCompromised || !ok || k.Stage != keys.Retired || k.RevokeDeadline != 0 {
		return nil
	}
	return request.Errorf(http.StatusConflict, api.CodeConflict, "expected_selector", "key %s is no longer active, and the active key is compromised too: omit expected_selector", request.TruncateInput(c.FromSelector))
}

// oldKeyAction returns what the request wants done with the replaced key.
func oldKeyAction(r api.RotateRequest) keys.OldKeyAction {
	switch {
	case r.OldKeyAction == api.OldKeyRevokeOnActivation:
		return keys.ActionRevoke
	case r.OldKeyAction == api.OldKeyRetire || !r.Emergency:
		return keys.ActionRetire
	}
	return keys.ActionRevokeAfterSignersSwitch
}

// declaresKeyStoreLeak reports whether the request declares that all stored keys have leaked.
func declaresKeyStoreLeak(r api.RotateRequest) bool { return r.CompromiseScope == "all_keys" }

// waitForStandbyConfirmation waits up to standbyConfirmTimeout for the nodes to confirm d's standby
// keys, so that a domain can be rotated right after it was added. It returns the current version of
// d whether or not they are confirmed. The state machine decides whether a key is ready.
func (h *keyHandler) waitForStandbyConfirmation(ctx context.Context, d *state.Domain) *state.Domain {
	ctx, cancel := context.WithTimeout(ctx, h.standbyConfirmTimeout)
	defer cancel()
	for {
		st := h.replica.State()
		if current, ok := st.Domain(d.ID); ok {
			d = current
		}
		waiting := hasUnconfirmedStandby(d) || h.awaitsDemoKey(st, d)
		if !waiting || h.replica.WaitApplied(ctx, st.Index()+1) != nil {
			return d
		}
	}
}

// awaitsDemoKey reports whether the leader of the demo is about to publish or activate a key of d.
// In production there is no point in waiting for that, because the wait for caches follows.
func (h *keyHandler) awaitsDemoKey(st state.State, d *state.Domain) bool {
	if !st.Settings().SkipsCacheWait() {
		return false
	}
	now := h.now().Unix()
	return slices.ContainsFunc(d.Ring().PlannedSteps(st.RotationPolicy(d)), func(p keys.PlannedStep) bool {
		return p.Due <= now && (p.Kind == keys.StepPublish || p.Kind == keys.StepActivate)
	})
}

// hasUnconfirmedStandby reports whether d has a standby key that is published but not yet
// confirmed. It ignores keys that receivers cannot resolve, because those wait for the customer.
func hasUnconfirmedStandby(d *state.Domain) bool {
	ring := d.Ring()
	for _, k := range ring.Keys {
		if k.Stage == keys.Standby && k.ServedByAllAt == 0 && ring.IsResolvable(k) {
			return true
		}
	}
	return false
}

func (h *keyHandler) revoke(ctx context.Context, in *struct {
	request.DomainPath
	Selector string `path:"selector" maxLength:"63" example:"2601-3kfkxn"`
	request.WaitParam
	Body api.RevokeKeyRequest
}) (*domainResponse, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if in.Body.Force && !req.Caller.IsAdmin() {
		return nil, request.Forbidden("force", "only an admin can force a revocation that leaves a domain without a key: omit force")
	}
	if _, done, err := h.PreviousIdempotentResult(ctx, in.WaitParam); done {
		return domainResponseAfterWrite(h.Writer, d.ID, err)
	}
	if _, ok := d.KeyBySelector(d.Ring(), in.Selector); !ok {
		return nil, request.NotFound("selector", "%s has no key with selector %q", d.Name.Host(), request.TruncateInput(in.Selector))
	}
	command := state.RevokeKey{Domain: d.ID, Selector: in.Selector, Force: in.Body.Force}
	_, err = h.Write(ctx, in.WaitParam, in.Body.Reason, command)
	if err == nil {
		h.staleNodes.warn(ctx)
	}
	return domainResponseAfterWrite(h.Writer, d.ID, err)
}

type rotateResponse struct {
	ETag string `header:"ETag"`
	Body api.RotateResponse
}

func viewKeys(st state.State, d *state.Domain, ring keys.Ring) []api.Key {
	out := []api.Key{}
	planned := ring.PlannedSteps(st.RotationPolicy(d))
	for _, k := range ring.Keys {
		view := api.Key{
			ID: k.ID, Selector: d.Selector(k), Algorithm: k.Algorithm.String(), Stage: api.KeyStage(k.Stage.String()),
			CreatedAt: request.UnixTime(k.CreatedAt), CanActivateAt: request.UnixTimeOrNil(ring.ActivatableAt(k)), PublicKey: k.Payload,
			ActivatedAt: request.UnixTimeOrNil(k.ActivatedAt), RetiredAt: request.UnixTimeOrNil(k.RetiredAt), RevokedAt: request.UnixTimeOrNil(k.RevokedAt),
			Imported: k.Imported, DMARCResults: reports.ViewKeyDMARCResults(d, k.ID),
		}
		if d.Mode == zone.ModeCNAME {
			view.CNAMETargetLabel = k.Selector
		}
		for _, p := range planned {
			if p.KeyID == k.ID {
				view.NextStep = api.KeyStep(p.Kind.String())
				view.NextStepDueAt = request.UnixTimeOrNil(max(p.Due, k.RevokeDeadline))
			}
		}
		out = append(out, view)
	}
	return out
}

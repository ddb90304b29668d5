package domains

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/keys"
	"authd/state"
	"authd/state/apply"
	"authd/state/health"
)

type (
	// A RotationPath holds the path parameter that identifies a rotation.
	RotationPath struct {
		ID string `path:"id" maxLength:"26" example:"k4vq2m5zr3w7ndax6ehtbc2yfi"`
	}
	rotationResponse struct{ Body api.Rotation }
	rotateResponse   struct {
		Status int
		Body   api.RotateResult
	}
)

// A rotationHandler serves the requests that replace keys. These only record that a rotation is
// due, or that keys are stolen. The rules of package keys then replace the keys.
type rotationHandler struct {
	Config
	dnsChecker *DNSChecker
}

func (h *rotationHandler) Register(routes *request.Routes) {
	rotate := request.Op("rotate-key", "POST /v1/domains/{domain}/rotate",
		"Switch a domain to its next key",
		"If the next key cannot sign yet, the response says why and until when, and the switch follows by itself.",
		"Repeating the request meanwhile changes nothing.",
	)
	rotate.Responses = routes.DocumentExtraResponse(http.StatusAccepted, "The switch must wait", api.RotateResult{})
	routes.Register(rotate, h.rotate)

	start := request.Op("start-rotation", "POST /v1/rotations", "Rotate the keys of many domains",
		"Set exactly one of `domains`, `tenant`, `pool` and `all`. Each domain switches as soon as its next key",
		"can sign. Domains that are added later are not included.",
	)
	start.DefaultStatus = http.StatusAccepted
	routes.Register(start, h.startRotation)

	emergency := request.Op("start-emergency", "POST /v1/rotations/emergency",
		"Replace and revoke stolen keys",
		"Selects domains like `start-rotation`. By default, all keys that have signed count as stolen. They are",
		"revoked ten minutes after they last signed, even if mail is in transit.",
	)
	emergency.DefaultStatus = http.StatusAccepted
	routes.Register(emergency, h.startEmergency)

	list := request.Op("list-rotations", "GET /v1/rotations",
		"List recent rotations, newest first")
	routes.Register(list, h.listRotations)

	get := request.Op("get-rotation", "GET /v1/rotations/{id}", "Get the progress of a rotation",
		"`GET /v1/domains?rotation=ID` lists the domains that it waits for. For an emergency, this request examines",
		"every selected domain, so poll `list-rotations` instead.",
	)
	routes.Register(get, h.getRotation)

	cancel := request.Op("cancel-rotation", "POST /v1/rotations/{id}/cancel",
		"Cancel a planned rotation",
		"Domains that have switched keep their new keys. An emergency cannot be canceled.",
	)
	routes.Register(cancel, h.cancelRotation)

	revoke := request.Op("revoke-compromised-token", "POST /v1/tokens/{id}/revoke-compromised",
		"Revoke stolen tokens, and the keys that they could use",
		"Starts one emergency, for all keys or for those of the tokens' tenant. The tokens may already be expired or",
		"recently revoked. Name all tokens of a theft at once, because a second emergency treats the new keys as",
		"stolen too.",
	)
	revoke.DefaultStatus = http.StatusAccepted
	routes.Register(revoke, h.revokeCompromisedToken)
}

// checkBeforeRotateTimeout is how long a manual rotation waits for a check of the customer's DNS.
const checkBeforeRotateTimeout = 5 * time.Second

func (h *rotationHandler) rotate(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
}) (*rotateResponse, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if req.State.Settings().RequiresVerification(d) && req.State.Sending().CanSign(d) {
		// The customer may have removed the next key's record since the last check.
		checkCtx, cancel := context.WithTimeout(ctx, checkBeforeRotateTimeout)
		_ = h.dnsChecker.Verify(checkCtx, d) // the leader also requires a recent check
		cancel()
	}
	if _, err := h.Writer.Write(ctx, in.WaitParam, in.Reason, state.RequestRotation{Domain: d.ID}); err != nil {
		return nil, err
	}
	return h.awaitSwitch(ctx, in.WaitParam, d.ID)
}

// awaitSwitch returns the response to a manual rotation. It waits for the leader to switch the keys
// if that is expected within SwitchTimeout.
func (h *rotationHandler) awaitSwitch(ctx context.Context, w request.WaitParam, id state.ID) (*rotateResponse, error) {
	waitCtx, cancel := context.WithTimeout(ctx, h.SwitchTimeout)
	defer cancel()
	for {
		st := h.LocalNode.State()
		d, ok := st.Domain(id)
		if !ok {
			return nil, ConcurrentDeletionError(id)
		}
		now := request.ClusterTime(st, h.Now())
		at, reason := pendingSwitch(st, d, now)
		isImminent := at != 0 && time.Duration(at-now)*time.Second < h.SwitchTimeout
		if isImminent && h.LocalNode.WaitApplied(waitCtx, st.Index()+1) == nil {
			continue
		}
		request.FromContext(ctx).SetLogIndexHeader(st.Index())
		out := api.RotateResult{Rotated: reason == "", WaitReason: reason, Domain: newDomainResponse(ctx, st, d).Body}
		if !out.Rotated {
			out.NextRotationAt = request.UnixTimeOrNil(at)
			return &rotateResponse{http.StatusAccepted, out}, nil
		}
		return &rotateResponse{http.StatusOK, out}, h.Writer.AwaitPropagationIfRequested(ctx, w, st.Index())
	}
}

// pendingSwitch returns why d still signs with a key whose rotation is due, or "" if it has no such
// key. It also returns the Unix time at which d will switch to the next key, or 0 if that is
// unknown.
func pendingSwitch(st state.State, d *state.Domain, now int64) (at int64, reason string) {
	for i := range d.Rings {
		r := &d.Rings[i]
		// A key that was activated in this second becomes due in the next.
		if r.Active() < 0 || st.KeyStatus().RotationDueAt(d, r) > now+1 {
			continue
		}
		at, wait := st.KeyStatus().NextSwitch(d, r, now)
		return at, cmp.Or(describeWait(wait), "the switch is queued, or waits for a check of the customer's DNS")
	}
	return 0, ""
}

// explainLateKey returns why d, whose rotation is due, has not switched to its next key. It returns
// "" if the state does not show the cause, as when the leader's checks are blocked.
func explainLateKey(st state.State, d *state.Domain, now int64) string {
	r := st.KeyStatus().DueRing(d, now)
	_, wait := st.KeyStatus().NextSwitch(d, r, now)
	switch wait {
	case state.WaitNone:
		for _, p := range d.Problems() {
			isNewSilence := p.Subject == health.Servers && d.Health().HasProof() // a long one delays no switch
			if isNewSilence || p.Code == health.CodeOutboundDNSBlocked {
				return "the switch needs a DNS check. " + viewProblem(st, d, p, i18n.English()).Summary()
			}
		}
	case state.WaitCustomer:
		return explainUnreachedKey(st, d, r)
	case state.WaitCaches:
		// The forecast assumes that the leader has fresh keys.
		isLateKey := func(s state.PlannedStep) bool { return s.To == keys.NextKey && s.At <= now }
		if slices.ContainsFunc(st.KeyStatus().Forecast(d, r, now), isLateKey) {
			return "the next key has not been generated yet"
		}
	}
	return describeWait(wait)
}

// explainUnreachedKey returns why no record leads receivers to the next key of r, a ring of d.
func explainUnreachedKey(st state.State, d *state.Domain, r *state.Ring) string {
	const reason = "the next key has no working DNS record"
	// After an import, a customer's correct CNAMEs look wrong until the operator has pointed their
	// targets to authd. But a pasted key has a slot of its own, for which authd serves no record.
	// Its customer had to add new CNAMEs, so a fault in those is theirs. So is a missing record.
	isExtra := func(s keys.Slot) bool {
		_, isServed := d.KeyRecordName(s.Selector)
		return !isServed
	}
	awaitsOldTargets := hasProblem(d, health.CodeImportUnfinished) && !slices.ContainsFunc(r.Slots, isExtra)
	cause := ""
	for _, record := range st.RequiredRecords(d) {
		slot, isKeyRecord := d.SlotOf(record)
		isSlot := func(s keys.Slot) bool { return s.Selector == slot.Selector }
		isInactiveSlotOfRing := slot.Stage != keys.Active && slices.ContainsFunc(r.Slots, isSlot)
		isForNextKey := !isKeyRecord || isInactiveSlotOfRing
		if !record.Subject.IsKeyOrNSRecord() || !isForNextKey {
			continue
		}
		if z := st.PlatformConfig().EnclosingZone(record.Target); isKeyRecord && z != nil && z.UnresolvableSince != 0 {
			return "the next key is in the platform zone " + z.Apex.Host() + ", which does not resolve"
		}
		if p, ok := d.Problems().About(record.Subject); ok && cause == "" {
			if p.Code != health.CodeRecordMissing && awaitsOldTargets {
				p = health.OperatorProblem(health.CodeImportUnfinished, health.Warning)
				p.Subject = record.Subject // if the import is finished, this record has a typo
			}
			cause = ". " + viewProblem(st, d, p, i18n.English()).Summary()
		}
	}
	return reason + cause
}

// describeWait says why the next key cannot sign yet, or returns "" if it can.
func describeWait(wait state.Wait) string {
	switch wait {
	case state.WaitCustomer:
		return "the customer must add the DNS record of another key"
	case state.WaitSlot:
		return "the other selectors hold old keys, which mail in transit still needs"
	case state.WaitServers:
		return "not all name servers have the next key yet, and one that is down delays it further"
	case state.WaitCaches:
		return "receivers may not see the next key until their DNS caches expire"
	}
	return ""
}

func (h *rotationHandler) startRotation(ctx context.Context, in *struct {
	request.WaitParam
	Body api.StartRotationRequest
}) (*rotationResponse, error) {
	return h.start(ctx, in.WaitParam, in.Body.Reason, in.Body.Selection, state.RotationSpec{}, false)
}

// start starts the rotation that spec describes, for the selected domains. With allHolders, it
// selects instead every domain that has the key at spec.Selector of the selected one.
func (h *rotationHandler) start(
	ctx context.Context, wait request.WaitParam, reason string, selection api.Selection, spec state.RotationSpec,
	allHolders bool,
) (*rotationResponse, error) {
	result, done, err := h.Writer.PreviousIdempotentResult(ctx, wait)
	if err != nil {
		return nil, err
	}
	if done {
		return h.respond(ctx, result.ID.String())
	}
	if spec.Scope, err = parseSelection(request.FromContext(ctx), selection); err != nil {
		return nil, err
	}
	if allHolders {
		if err := selectByKey(request.FromContext(ctx).State, &spec); err != nil {
			return nil, err
		}
	}
	id, err := h.Keyring.NewID()
	if err != nil {
		return nil, err
	}
	result, err = h.Writer.Write(ctx, wait, reason, state.StartRotation{ID: id, RotationSpec: spec})
	if err != nil {
		return nil, err
	}
	if spec.IsEmergency() && len(spec.Scope.Domains) == 1 {
		h.Leader.CheckDNSSoon(ctx, spec.Scope.Domains[0]) // the switch relied on the last check
	}
	return h.respond(ctx, result.ID.String())
}

// parseSelection resolves the names of domains in s. The state machine validates the rest.
func parseSelection(req *request.Request, s api.Selection) (state.RotationScope, error) {
	scope := state.RotationScope{Tenant: s.Tenant, Pool: s.Pool, All: s.All}
	for i, name := range s.Domains {
		d, err := req.FindDomain(name)
		if p := request.AsClientError(err); p != nil {
			p.Field = apply.IndexedField("domains", i)
			return scope, p
		}
		if err != nil {
			return scope, fmt.Errorf("find domain: %w", err)
		}
		scope.Domains = append(scope.Domains, d.ID)
	}
	slices.SortFunc(scope.Domains, func(a, b state.ID) int { return bytes.Compare(a[:], b[:]) })
	scope.Domains = slices.Compact(scope.Domains)
	return scope, nil
}

func (h *rotationHandler) listRotations(ctx context.Context, _ *struct{}) (*struct{ Body api.RotationList }, error) {
	st := request.FromContext(ctx).State
	list := api.RotationList{Items: []api.Rotation{}}
	for _, r := range slices.Backward(st.Rotations()) {
		list.Items = append(list.Items, viewRotation(st, r, request.ClusterTime(st, h.Now())))
	}
	return request.Reply(list), nil
}

func (h *rotationHandler) getRotation(ctx context.Context, in *RotationPath) (*rotationResponse, error) {
	release, err := h.ScanLimiter.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	return h.respond(ctx, in.ID)
}

func (h *rotationHandler) cancelRotation(ctx context.Context, in *struct {
	RotationPath
	request.WaitParam
	request.ReasonParam
}) (*rotationResponse, error) {
	r, err := findRotation(request.FromContext(ctx).State, in.ID)
	if err != nil {
		return nil, err
	}
	if _, err := h.Writer.Write(ctx, in.WaitParam, in.Reason, state.CancelRotation{ID: r.ID}); err != nil {
		return nil, err
	}
	return h.respond(ctx, in.ID)
}

func findRotation(st state.State, text string) (*state.Rotation, error) {
	if id, err := state.ParseID(text); err == nil {
		if r, ok := st.Rotation(id); ok {
			return r, nil
		}
	}
	const format = "rotation %q not found among the recent ones. To list them, run: authd rotation list"
	return nil, request.NotFound("id", format, request.TruncateInput(text))
}

// maxNamedPostponed limits [api.Rotation.Postponed].
const maxNamedPostponed = 20

// respond returns the current state of a rotation. For an emergency, it scans the selected domains.
func (h *rotationHandler) respond(ctx context.Context, id string) (*rotationResponse, error) {
	st := h.LocalNode.State()
	r, err := findRotation(st, id)
	if err != nil {
		return nil, err
	}
	now := request.ClusterTime(st, h.Now())
	out := viewRotation(st, r, now)
	out.ActorNote = request.TokenNotes(st, r.Actor)[r.Actor]
	for _, d := range st.KeyStatus().PostponedDomains(r, maxNamedPostponed) {
		out.Postponed = append(out.Postponed, api.PostponedDomain{ID: d.ID.String(), Name: d.Name.Host()})
	}
	if r.IsEmergency() {
		h.addExposure(ctx, &out, st, r, now)
	} else {
		out.SelectorsFreeAt = request.UnixTimeOrNil(endOfSelectorWait(st, r, now))
	}
	return &rotationResponse{out}, nil
}

// maxForecastDomains limits the domains that [endOfSelectorWait] examines, because clients poll.
const maxForecastDomains = 200

// endOfSelectorWait looks at the domains of the rotation r that must wait for a free selector,
// because an old key still occupies the one that their new key needs. It returns the Unix time at
// which the last of them can switch keys, or 0 if none waits. It examines at most
// maxForecastDomains domains.
func endOfSelectorWait(st state.State, r *state.Rotation, now int64) (end int64) {
	numExamined := 0
	for d := range st.KeyStatus().DomainsAwaiting(r, state.ID{}) {
		for i := range d.Rings {
			if at, wait := st.KeyStatus().NextSwitch(d, &d.Rings[i], now); wait == state.WaitSlot {
				end = max(end, at)
			}
		}
		if numExamined++; numExamined == maxForecastDomains {
			break
		}
	}
	return end
}

func viewRotation(st state.State, r *state.Rotation, now int64) api.Rotation {
	progress := st.KeyStatus().RotationProgress(r)
	total := progress.Total - progress.Skipped
	out := api.Rotation{
		ID:               r.ID.String(),
		Selection:        api.Selection{Tenant: r.Scope.Tenant, Pool: r.Scope.Pool, All: r.Scope.All},
		Emergency:        r.IsEmergency(),
		Selector:         r.Selector,
		AllHolders:       r.Scope.Key != 0,
		Reason:           r.Reason,
		Actor:            r.Actor,
		StartedAt:        request.UnixTime(r.StartedAt),
		FinishedAt:       request.UnixTimeOrNil(r.FinishedAt),
		Canceled:         r.Canceled,
		Revoking:         st.KeyStatus().IsRevoking(r, now) && !hadNoKeys(st, r),
		TotalDomains:     total,
		DoneDomains:      total - progress.Waiting - progress.NeedCustomer,
		PostponedDomains: progress.NeedCustomer,
		SkippedDomains:   progress.Skipped,
	}
	out.Domains = request.Strings(r.Scope.Domains)
	if len(out.Domains) == 1 {
		if d, ok := st.Domain(r.Scope.Domains[0]); ok {
			out.Domains[0] = d.Name.Host()
		}
	}
	return out
}

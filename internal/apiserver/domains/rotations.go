package domains

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
	"authd/keys"
)

// These are the inputs and outputs of the bulk rotation operations.
type (
	rotationResponse struct{ Body api.BulkRotation }
	// A RotationPath holds the path parameter that identifies a bulk rotation.
	RotationPath struct {
		ID string `path:"id" maxLength:"26" example:"k4vq2m5zr3w7ndax6ehtbc2yfi"`
	}
	// A BulkRotationList is one page of bulk rotations. Its name is part of the OpenAPI document.
	BulkRotationList struct {
		Items []api.BulkRotation `json:"items" nullable:"false"`
		Next  string             `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
	}
)

// A bulkRotationHandler serves the requests that rotate the keys of many domains.
type bulkRotationHandler struct {
	*request.Writer
	*request.ScanLimiter
	staleNodes      staleNodeFinder
	keyring         Keyring
	usage           KeyUsage
	secondaryStates func(context.Context) ([]leader.SecondaryState, bool) // the leader's view of the secondaries
	now             func() time.Time
}

func (h *bulkRotationHandler) Register(routes *request.Routes) {
	tags := []string{"Keys"}
	request.Register(routes, huma.Operation{
		OperationID: "start-rotation", Method: http.MethodPost, Path: "/v1/rotations", Tags: tags, DefaultStatus: http.StatusAccepted,
		Summary: "Start a bulk rotation",
		Description: "Rotates the keys of many domains. The rotation starts immediately and continues across leader changes. A planned rotation " +
			"switches each domain once its standby key has been published for `activation_margin` and a DNS check has found the key's record " +
			"in the customer's DNS, and it skips suspended tenants. An emergency rotation does neither. The set of domains is fixed at the " +
			"start: domains that are added or join the pool later are excluded, and domains that leave the pool remain included.",
	}, request.AccessApp, h.startRotation)
	request.Register(routes, huma.Operation{
		OperationID: "list-rotations", Method: http.MethodGet, Path: "/v1/rotations", Tags: tags,
		Summary: "List recent bulk rotations, newest first",
	}, request.AccessRead|request.AccessApp, h.listRotations)
	request.Register(routes, huma.Operation{
		OperationID: "get-rotation", Method: http.MethodGet, Path: "/v1/rotations/{id}", Tags: tags,
		Summary: "Get the progress of a bulk rotation",
	}, request.AccessRead|request.AccessApp, h.showRotation)
	request.Register(routes, huma.Operation{
		OperationID: "list-rotation-domains", Method: http.MethodGet, Path: "/v1/rotations/{id}/domains", Tags: tags,
		Summary: "List the outcome for each domain of a bulk rotation, sorted by ID",
	}, request.AccessRead|request.AccessApp, h.listOutcomes)
	request.Register(routes, huma.Operation{
		OperationID: "update-rotation", Method: http.MethodPatch, Path: "/v1/rotations/{id}", Tags: tags,
		Summary: "Pause, resume, abort or roll back a bulk rotation",
	}, request.AccessApp, h.changeRotation)
	request.Register(routes, huma.Operation{
		OperationID: "revoke-compromised-token", Method: http.MethodPost, Path: "/v1/tokens/{id}/revoke-compromised", Tags: []string{"Operations"}, DefaultStatus: http.StatusAccepted,
		Summary:     "Revoke a compromised token and everything that it had access to",
		Description: "Starts an emergency rotation of every key that the token could use. The token may already be expired or recently revoked.",
	}, request.AccessAdmin, h.revokeCompromisedToken)
}

func (h *bulkRotationHandler) changeRotation(ctx context.Context, in *struct {
	RotationPath
	request.WaitParam
	request.ReasonParam
	Body api.RotationChange
}) (*rotationResponse, error) {
	r, err := findRotation(request.FromContext(ctx).State, in.ID)
	if err != nil {
		return nil, err
	}
	verb := map[api.RotationState]state.RotationVerb{
		api.RotationRunning:    state.RotationVerbResume,
		api.RotationPaused:     state.RotationVerbPause,
		api.RotationAborted:    state.RotationVerbAbort,
		api.RotationRolledBack: state.RotationVerbRollback,
	}[in.Body.State]
	if _, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, state.ControlRotation{ID: r.ID, Verb: verb}); err != nil {
		return nil, err
	}
	return h.currentRotationResponse(ctx, r.ID)
}

func (h *bulkRotationHandler) startRotation(ctx context.Context, in *struct {
	request.WaitParam
	Body api.StartRotationRequest
}) (*rotationResponse, error) {
	if previous, done, err := h.PreviousIdempotentResult(ctx, in.WaitParam); err != nil {
		return nil, err
	} else if done {
		return h.currentRotationResponse(ctx, previous.ID)
	}
	spec, err := parseRotationSpec(in.Body, request.FromContext(ctx))
	if err != nil {
		return nil, err
	}
	h.estimateTotalAndEnd(&spec)
	if spec.Total == 0 {
		return nil, request.InvalidField("scope", "the scope contains no domains. To list the domains, run: authd list")
	}
	id, err := h.keyring.NewID()
	if err != nil {
		return nil, err
	}
	result, err := h.Write(ctx, in.WaitParam, in.Body.Reason, state.StartRotation{ID: id, RotationSpec: spec})
	if err != nil {
		return nil, err
	}
	if in.Body.Emergency {
		h.staleNodes.warn(ctx)
	}
	return h.currentRotationResponse(ctx, result.ID)
}

// parseRotationSpec validates a request body and converts it to the form that the state stores.
func parseRotationSpec(body api.StartRotationRequest, req *request.Request) (state.RotationSpec, error) {
	single := api.RotateRequest{Emergency: body.Emergency || body.IsDrill, OldKeyAction: body.OldKeyAction, CompromiseScope: body.CompromiseScope, Reason: body.Reason}
	if err := validateRotateRequest(single); err != nil {
		return state.RotationSpec{}, err
	}
	spec := state.RotationSpec{Emergency: body.Emergency, Drill: body.IsDrill, KeyStoreCompromised: declaresKeyStoreLeak(single), OldKeyAction: oldKeyAction(single)}
	for _, percent := range body.CanaryPercentages {
		if percent < 1 || percent > 100 {
			return spec, request.InvalidField("canary_percentages", "%d is not a percentage from 1 to 100", percent)
		}
		spec.CanaryStagePercents = append(spec.CanaryStagePercents, uint8(percent))
	}
	if body.PauseBetweenStages != "" {
		pause, err := time.ParseDuration(body.PauseBetweenStages)
		if err != nil || pause < time.Second {
			return spec, request.InvalidField("pause_between_stages", "%q is not a duration of at least one second, such as 1h or 30m", request.TruncateInput(body.PauseBetweenStages))
		}
		spec.StagePauseSeconds = int64(pause / time.Second)
	}
	scope, err := parseRotationScope(body.Scope, req)
	spec.Scope = scope
	return spec, err
}

// parseRotationScope resolves the names in s.
func parseRotationScope(s api.RotationScope, req *request.Request) (state.RotationScope, error) {
	out := state.RotationScope{Tenant: s.Tenant, Pool: s.Pool, All: s.All}
	if !s.All && s.Pool == "" && s.Tenant == "" && len(s.Domains) == 0 {
		return out, request.InvalidField("scope", "the scope is empty: choose a tenant, a pool, a list of domains, or all domains")
	}
	if _, ok := req.State.Accounts().Tenant(s.Tenant); s.Tenant != "" && !ok {
		return out, request.InvalidField("scope.tenant", "tenant %q not found", request.TruncateInput(s.Tenant))
	}
	if _, ok := req.State.PlatformConfig().Pool(s.Pool); s.Pool != "" && !ok {
		return out, request.InvalidField("scope.pool", "pool %q not found", request.TruncateInput(s.Pool))
	}
	for i, text := range s.Domains {
		d, err := req.FindDomain(text)
		if p := request.AsClientError(err); p != nil {
			p.Field = "scope.domains"
			p.Detail = "domain " + strconv.Itoa(i+1) + " of the list: " + p.Detail
			return out, p
		} else if err != nil {
			return out, err
		}
		out.Domains = append(out.Domains, d.ID)
	}
	slices.SortFunc(out.Domains, func(a, body state.ID) int { return strings.Compare(string(a[:]), string(body[:])) })
	out.Domains = slices.Compact(out.Domains)
	return out, nil
}

// findRotation returns the bulk rotation with the given ID.
func findRotation(st state.State, id string) (*state.BulkRotation, error) {
	rotationID, err := state.ParseID(id)
	if err == nil {
		if found, ok := st.Rotations().Get(rotationID); ok {
			return found, nil
		}
	}
	return nil, request.NotFound("id", "rotation %q not found among the last %d. To list them, run: authd rotation list", request.TruncateInput(id), state.MaxStoredBulkRotations)
}

func (h *bulkRotationHandler) currentRotationResponse(ctx context.Context, id state.ID) (*rotationResponse, error) {
	st := h.Replica.State()
	r, ok := st.Rotations().Get(id)
	if !ok {
		return nil, request.NotFound("id", "rotation %s is no longer retained", id)
	}
	return &rotationResponse{Body: viewRotation(st, r)}, nil
}

func (h *bulkRotationHandler) showRotation(ctx context.Context, in *RotationPath) (*rotationResponse, error) {
	req := request.FromContext(ctx)
	r, err := findRotation(req.State, in.ID)
	if err != nil {
		return nil, err
	}
	out := &rotationResponse{Body: viewRotation(req.State, r)}
	h.addSignersOnOldKeys(ctx, r, &out.Body)
	if isEmergency(r) {
		secondaries, _ := h.secondaryStates(ctx)
		if behind := platform.LaggingSecondariesWarning(req.State, secondaries, "", request.ClusterTime(req.State, h.now()), r.EndedAt); behind != "" {
			out.Body.MailAtRisk += behind
			out.Body.ExposureEndsAt = nil
		}
	}
	if out.Body.ExposureEndsAt != nil {
		if stale := h.staleNodes.describe(ctx); stale != "" {
			out.Body.MailAtRisk += ". The end of the exposure is unknown, because " + stale
			out.Body.ExposureEndsAt = nil
		}
	}
	return out, nil
}

func (h *bulkRotationHandler) listRotations(ctx context.Context, in *request.PageParams) (*struct{ Body BulkRotationList }, error) {
	req := request.FromContext(ctx)
	all := slices.Collect(req.State.Rotations().All())
	slices.Reverse(all)
	after, err := in.LastSeenID()
	if err != nil {
		return nil, err
	}
	if after != "" {
		i := slices.IndexFunc(all, func(r *state.BulkRotation) bool { return r.ID.String() == after })
		if i < 0 {
			return nil, invalidCursorError(after)
		}
		all = all[i+1:]
	}
	out := &struct{ Body BulkRotationList }{BulkRotationList{Items: []api.BulkRotation{}}}
	for i, r := range all {
		if i == in.Limit {
			out.Body.Next = request.CursorAfter(all[i-1].ID.String())
			break
		}
		out.Body.Items = append(out.Body.Items, viewRotation(req.State, r))
	}
	return out, nil
}

func (h *bulkRotationHandler) listOutcomes(ctx context.Context, in *struct {
	RotationPath
	request.PageParams
	Outcome api.Outcome `query:"outcome" enum:"not_started,waiting,switched,skipped,rolled_back,rotated_again" doc:"Return only domains with this outcome."`
}) (*struct{ Body api.RotationOutcomeList }, error) {
	req := request.FromContext(ctx)
	r, err := findRotation(req.State, in.ID)
	if err != nil {
		return nil, err
	}
	after, err := in.LastSeenID()
	if err != nil {
		return nil, err
	}
	var start state.ID
	if after != "" {
		if start, err = state.ParseID(after); err != nil {
			return nil, request.InvalidField("cursor", "invalid cursor %q: use the value of next from the previous page, or omit it", request.TruncateInput(in.Cursor))
		}
	}
	release, err := h.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	out := &struct{ Body api.RotationOutcomeList }{api.RotationOutcomeList{Items: []api.RotationOutcome{}}}
	scanned := 0
	var last state.ID
	for d := range req.State.DomainsInRotation(r, start, &scanned) {
		if d.ID == start {
			continue
		}
		if len(out.Body.Items) == in.Limit || scanned > request.MaxScanPerPage && last != start {
			out.Body.NextCursor = request.CursorAfter(last.String())
			break
		}
		last = d.ID
		if outcome := viewRotationOutcome(req.State, r, d); in.Outcome == "" || outcome.Outcome == in.Outcome {
			out.Body.Items = append(out.Body.Items, outcome)
		}
	}
	return out, nil
}

// rotationSkipReason infers from d's current state why r skipped it. It returns "" if no reason
// still applies.
func rotationSkipReason(st state.State, r *state.BulkRotation, d *state.Domain, ring keys.Ring) string {
	t, ok := st.Accounts().Tenant(d.Tenant)
	isActive := func(k keys.Key) bool { return k.Stage == keys.Active }
	switch {
	case r.CompromisedToken != nil:
		return "the token had no access to its active keys"
	case d.State == state.DomainDeleting:
		return "the domain is scheduled for deletion"
	case ok && t.Suspended && !r.Emergency && !r.Drill:
		return "its tenant is suspended"
	case !slices.ContainsFunc(ring.Keys, isActive):
		return "it has no active key yet"
	case len(ring.PendingSwitch) > 0:
		return "another rotation is replacing its key"
	}
	return ""
}

func viewRotationOutcome(st state.State, r *state.BulkRotation, d *state.Domain) api.RotationOutcome {
	out := api.RotationOutcome{Domain: d.Name.Host(), DomainID: d.ID.String(), Tenant: d.Tenant, Outcome: api.Outcome(r.Outcome(d))}
	ring := d.Ring()
	if out.Outcome == state.RotationOutcomeSkipped {
		out.SkipReason = rotationSkipReason(st, r, d, ring)
	}
	if out.Outcome != state.RotationOutcomeWaiting {
		addCustomerBlockers(st, r, d, ring, &out)
		return out
	}
	var waits []string
	var ready maxTimeAccumulator
	for _, a := range d.Algorithms {
		if pending, ok := ring.PendingSwitch[a]; ok {
			text, readyAt, _ := describeKeySwitchWait(d, ring, a)
			if pending.Planned && readyAt != 0 {
				text = "its standby key has not been published for the pool's activation_margin yet"
				readyAt = readyAt + int64(st.RotationPolicy(d).ActivationMargin/time.Second)
				if readyAt <= st.Time() {
					text = "the leader must first verify that the next key's record is still in the customer's DNS"
					readyAt = 0
				}
			}
			waits = append(waits, text)
			ready.add(readyAt)
		}
	}
	out.WaitingFor = strings.Join(waits, "; ")
	out.WaitEndsAt = ready.timeOrNil()
	addCustomerBlockers(st, r, d, ring, &out)
	return out
}

func viewRotation(st state.State, r *state.BulkRotation) api.BulkRotation {
	out := api.BulkRotation{
		ID: r.ID.String(), State: api.RotationState(r.State.String()), Direction: api.RotationDirection(r.Direction()),
		Scope:             api.RotationScope{Tenant: r.Scope.Tenant, Pool: r.Scope.Pool, All: r.Scope.All},
		ListedDomainCount: len(r.Scope.Domains), Emergency: r.Emergency, IsDrill: r.Drill, OldKeyAction: api.OldKeyAction(r.OldKeyAction.String()), CompromiseScope: r.CompromiseKind(),
		Reason: r.Reason, Actor: r.Actor, StartedAt: request.UnixTime(r.StartedAt), EndedAt: request.UnixTimeOrNil(r.EndedAt),
		TotalDomains: int(max(r.Total, r.NumDomainsStarted)), DoneDomains: int(r.NumDomainsStarted - r.Waiting),
		SwitchedDomains: int(r.Switched), WaitingDomains: int(r.Waiting), DomainsNeedingRecord: int(r.NumAwaitingCustomerRecord), CompromisedTXTRecords: int(r.NumOldTXTKeysPublished), SkippedDomains: int(r.Skipped), AbandonedDomains: int(r.NumAbandoned),
		RolledBackDomains: int(r.RolledBack), RollbackFailedDomains: int(r.NotRolledBack), UnreachableNodes: []string{},
		StandbyRefill:         api.StandbyRefillProgress{RefilledDomains: int(r.NumWithNewStandby), SwitchedDomains: int(r.NumWithNewStandby + r.NumAwaitingNewStandby)},
		Canary:                api.CanaryProgress{StagePercentages: []int{}, CurrentStage: int(r.CanaryStageIndex) + 1, PausedSince: request.UnixTimeOrNil(r.StagePauseStartedAt)},
		EstimatedCompletionAt: request.UnixTimeOrNil(r.ETA(st.Time())),
	}
	if r.CompromisedToken != nil {
		out.CompromisedTokenID = r.CompromisedToken.Token.ID
		out.GrantsRevoked = int(r.GrantsRevoked)
		out.GrantsRemaining = int(r.GrantsFailed)
	}
	out.ExposureEndsAt = bulkExposureEnd(r)
	out.MailAtRisk = describeBulkMailAtRisk(r)
	if r.ScanDone && !r.RollingBack {
		out.TotalDomains = int(r.NumDomainsStarted)
	}
	if r.RollingBack {
		out.TotalDomains = int(r.NumDomainsStarted)
		out.DoneDomains = int(r.RolledBack + r.NotRolledBack)
	}
	for _, percent := range r.CanaryStagePercents {
		out.Canary.StagePercentages = append(out.Canary.StagePercentages, int(percent))
	}
	if r.StagePauseStartedAt != 0 && r.StagePauseSeconds != 0 {
		out.Canary.ResumesAt = request.UnixTimeOrNil(r.StagePauseStartedAt + r.StagePauseSeconds)
	}
	return out
}

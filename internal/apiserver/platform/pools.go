package platform

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/keys"
	"authd/zone"
)

type (
	poolReply struct {
		ETag string `header:"ETag" doc:"Version of the fields that PATCH can change. Send it in If-Match."`
		Body api.Pool
	}
	// PoolPath holds the path parameter that names a pool.
	PoolPath struct {
		Pool string `path:"pool" maxLength:"63" example:"default"`
	}
)

// A poolHandler serves pools, the settings that many domains share.
type poolHandler struct {
	*request.Writer
	customerDNS dnscheck.Prober // resolves included SPF records; nil if this node cannot
}

// Register adds the pool operations to routes.
func (h *poolHandler) Register(routes *request.Routes) {
	tags := []string{"Platform"}
	request.Register(routes, huma.Operation{
		OperationID: "list-pools", Method: http.MethodGet, Path: "/v1/pools", Tags: tags, Summary: "List pools",
	}, func(ctx context.Context, in *request.PageParams) (*struct{ Body api.PoolList }, error) {
		var out struct{ Body api.PoolList }
		var err error
		out.Body.Items, out.Body.NextCursor, err = request.Paginate(*in, request.FromContext(ctx).State.PlatformConfig().Pools(), func(p *platform.Pool) string { return p.ID }, viewPool)
		return &out, err
	})
	request.Register(routes, huma.Operation{
		OperationID: "get-pool", Method: http.MethodGet, Path: "/v1/pools/{pool}", Tags: tags, Summary: "Get a pool",
	}, h.getPool)
	request.Register(routes, huma.Operation{
		OperationID: "update-pool", Method: http.MethodPatch, Path: "/v1/pools/{pool}", Tags: tags, Metadata: request.UpsertMetadata(),
		Summary: "Add or update a pool",
		Description: "Changes apply to all domains in the pool at once. " +
			"Omitted fields, including those within `tracking` and `cname_label_patterns`, keep " +
			"their values, or take their defaults in a new pool. Lists and labels are replaced as a whole.",
	}, request.Edit(h.Writer, h.patchPool))
	request.Register(routes, huma.Operation{
		OperationID: "delete-pool", Method: http.MethodDelete, Path: "/v1/pools/{pool}", Tags: tags,
		Summary: "Delete a pool that no domain uses",
	}, func(ctx context.Context, in *struct {
		PoolPath
		request.WaitParam
		request.ReasonParam
	}) (*struct{}, error) {
		_, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.RemovePool{ID: in.Pool})
		return nil, err
	})
}

// getPool returns a pool, with a warning if a record that it includes has broken since it was set.
func (h *poolHandler) getPool(ctx context.Context, in *PoolPath) (*poolReply, error) {
	st := request.FromContext(ctx).State
	out, err := newPoolReply(st, in.Pool)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, spfRecheckTimeout)
	defer cancel()
	pool, _ := st.PlatformConfig().Pool(in.Pool)
	if _, err := h.checkSPFIncludes(ctx, in.Pool, pool.PoolSpec); err != nil {
		out.Body.Warnings = append(out.Body.Warnings, err.Error())
	}
	return out, nil
}

// patchPool creates a pool or changes the fields that are present in the body.
func (h *poolHandler) patchPool(ctx context.Context, in *struct {
	PoolPath
	request.WaitParam
	request.ReasonParam
	Body    api.PoolSpec
	RawBody []byte
}) (*poolReply, error) {
	req := request.FromContext(ctx)
	p, exists := req.State.PlatformConfig().Pool(in.Pool)
	var base platform.PoolSpec
	var spec api.PoolSpec
	if exists {
		base = p.PoolSpec
		spec = viewPool(p).PoolSpec
	}
	if in.Body.Labels != nil {
		spec.Labels = nil
	}
	if err := json.Unmarshal(in.RawBody, &spec); err != nil {
		return nil, request.InvalidField("", "%s", err)
	}
	updated, err := parsePoolSpec(spec)
	if err != nil {
		return nil, err
	}
	if updated.CosigningDomain == base.CosigningDomain {
		updated.CosigningTenant = base.CosigningTenant
	} else if updated.CosigningTenant, err = findDomainOwner(req.State, "cosigning_domain", updated.CosigningDomain); err != nil {
		return nil, err
	}
	if updated.Fallback.Domain == base.Fallback.Domain {
		updated.Fallback.Owner = base.Fallback.Owner
	} else if updated.Fallback.Owner, err = findDomainOwner(req.State, "fallback_address", updated.Fallback.Domain); err != nil {
		return nil, err
	}
	var spfWarnings []string
	if !slices.Equal(base.SPF, updated.SPF) { // a vendor's broken record must not block other changes
		if spfWarnings, err = h.checkSPFIncludes(ctx, in.Pool, updated); err != nil {
			return nil, err
		}
	}
	if exists {
		req.Precondition.Exists = true
	}
	command := platform.PutPool{ID: in.Pool, Spec: updated}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, command)
	if err != nil {
		return nil, err
	}
	out, err := newPoolReply(h.Replica.State(), in.Pool)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
		out.Body.Warnings = append(out.Body.Warnings, spfWarnings...)
	}
	return out, err
}

// findDomainOwner returns the only tenant that has verified the domain n, or "" if n is empty.
// That domain signs the pool's mail, so the choice must not depend on later claims.
func findDomainOwner(st state.State, field string, n zone.Name) (string, error) {
	if n == "" {
		return "", nil
	}
	tenant := ""
	for _, d := range st.DomainsNamed(n) {
		if d.State != state.DomainVerified {
			continue
		}
		if tenant != "" && tenant != d.Tenant {
			return "", request.InvalidField(field, "tenants %s and %s have both verified %s; delete the domain that is not yours", tenant, d.Tenant, n.Host())
		}
		tenant = d.Tenant
	}
	if tenant == "" {
		return "", request.InvalidField(field, "%s is not a verified domain; add it for one of your own tenants, and publish its DNS records", n.Host())
	}
	return tenant, nil
}

func newPoolReply(st state.State, id string) (*poolReply, error) {
	p, ok := st.PlatformConfig().Pool(id)
	if !ok {
		return nil, request.NotFound("pool", "pool %q not found", request.TruncateInput(id))
	}
	out := viewPool(p)
	out.Warnings = poolWarnings(st, p)
	return &poolReply{request.FormatETag(p.ETag()), out}, nil
}

// parsePoolSpec parses the names, addresses and algorithms of a pool and checks the syntax of its
// DMARC policy. The state machine does the remaining validation.
func parsePoolSpec(in api.PoolSpec) (platform.PoolSpec, error) {
	out := platform.PoolSpec{SPF: in.SPF, SPFAll: in.SPFAll, CAA: in.CAA, DMARC: in.DMARCPolicy, Labels: in.Labels}
	out.Open = in.Open
	out.PrefersDelegation = in.PrefersDelegation
	out.RecordNamePattern = platform.RecordNamePattern{DKIM: in.CNAMELabelPatterns.DKIM, Bounce: in.CNAMELabelPatterns.Bounce, Tracking: in.CNAMELabelPatterns.Tracking}
	if err := request.CheckDMARCPolicy(in.DMARCPolicy); err != nil {
		return out, err
	}
	if out.SPFAll == "" {
		out.SPFAll = "~all"
	}
	for i, mx := range in.MX {
		n, err := zone.Root, error(nil)
		if mx.Host != "." {
			// A dot is a null MX. The state machine checks that it is the only one.
			n, err = request.ParseHost(request.IndexedField("mx", i)+".host", mx.Host)
		}
		if err != nil {
			return out, err
		}
		out.MX = append(out.MX, zone.MX{Preference: mx.Preference, Host: n})
	}
	for i, ca := range in.CAA {
		if err := zone.CheckCAAIssuer(ca); err != nil {
			return out, request.InvalidField(request.IndexedField("caa", i), "%s", err)
		}
	}
	a, err := request.ParseAddresses("tracking.a", in.Tracking.A)
	if err != nil {
		return out, err
	}
	for i, addr := range a {
		if !addr.Is4() {
			return out, request.InvalidField(request.IndexedField("tracking.a", i), "%s is not an IPv4 address; use tracking.aaaa for IPv6", addr)
		}
	}
	aaaa, err := request.ParseAddresses("tracking.aaaa", in.Tracking.AAAA)
	if err != nil {
		return out, err
	}
	for i, addr := range aaaa {
		if !addr.Is6() {
			return out, request.InvalidField(request.IndexedField("tracking.aaaa", i), "%s is not an IPv6 address; use tracking.a for IPv4", addr)
		}
	}
	out.TrackingAddresses = append(a, aaaa...)
	if in.Tracking.CNAME != "" {
		if out.TrackingCNAME, err = request.ParseHost("tracking.cname", in.Tracking.CNAME); err != nil {
			return out, err
		}
	}
	if in.ReplyHost != "" {
		if out.ReplyHost, err = request.ParseHost("reply_host", in.ReplyHost); err != nil {
			return out, err
		}
	}
	if in.CosigningDomain != "" {
		if out.CosigningDomain, err = request.ParseHost("cosigning_domain", in.CosigningDomain); err != nil {
			return out, err
		}
	}
	if in.FallbackAddress != "" {
		localPart, domain, ok := strings.Cut(in.FallbackAddress, "@")
		if !ok {
			return out, request.InvalidField("fallback_address", "%q is not an address such as via-{tenant}@notify.platform.example", request.TruncateInput(in.FallbackAddress))
		}
		out.Fallback.LocalPart = localPart
		if out.Fallback.Domain, err = request.ParseHost("fallback_address", domain); err != nil {
			return out, err
		}
	}
	out.RotationPolicy, err = parsePolicy(in)
	return out, err
}

func parsePolicy(in api.PoolSpec) (keys.Policy, error) {
	p := keys.DefaultPolicy()
	if in.RotationDays != 0 {
		p.Period = time.Duration(in.RotationDays) * 24 * time.Hour
	}
	if len(in.Algorithms) == 0 {
		return p, nil
	}
	p.Algorithms = nil
	for i, text := range in.Algorithms {
		a, err := keys.ParseAlgorithm(text)
		if err != nil {
			return p, request.InvalidField(request.IndexedField("algorithms", i), "%s", err)
		}
		p.Algorithms = append(p.Algorithms, a)
	}
	return p, nil
}

func viewPool(p *platform.Pool) api.Pool {
	out := api.Pool{ID: p.ID, Serial: p.Serial, PoolSpec: api.PoolSpec{
		SPF: append([]string{}, p.SPF...), SPFAll: p.SPFAll, MX: []api.MX{}, Tracking: api.TrackingHosts{A: []string{}, AAAA: []string{}},
		CAA: append([]string{}, p.CAA...), DMARCPolicy: p.DMARC, Labels: request.NonNilLabels(p.Labels),
		CNAMELabelPatterns: api.CNAMELabelPatterns{DKIM: p.RecordNamePattern.DKIM, Bounce: p.RecordNamePattern.Bounce, Tracking: p.RecordNamePattern.Tracking},
	}}
	out.Algorithms = request.Strings(p.RotationPolicy.Algorithms)
	out.RotationDays = p.RotationPolicy.Days()
	out.Open = p.Open
	out.PrefersDelegation = p.PrefersDelegation
	for _, mx := range p.MX {
		out.MX = append(out.MX, api.MX{Preference: mx.Preference, Host: mx.Host.String()})
	}
	for _, a := range p.TrackingAddresses {
		if a.Is4() {
			out.Tracking.A = append(out.Tracking.A, a.String())
		} else {
			out.Tracking.AAAA = append(out.Tracking.AAAA, a.String())
		}
	}
	if p.TrackingCNAME != "" {
		out.Tracking.CNAME = p.TrackingCNAME.String()
	}
	if p.ReplyHost != "" {
		out.ReplyHost = p.ReplyHost.Host()
	}
	out.FallbackAddress = p.Fallback.String()
	if p.CosigningDomain != "" {
		out.CosigningDomain = p.CosigningDomain.Host()
	}
	return out
}

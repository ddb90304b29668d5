package platform

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/state"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// PoolPath holds the path parameter that names a pool.
type PoolPath struct {
	Pool string `path:"pool" maxLength:"63" example:"default"`
}

func (a *API) registerPools(routes *request.Routes) {
	routes.Register(request.Op("list-pools", "GET /v1/pools", "List pools"), listPools)
	routes.Register(request.Op("get-pool", "GET /v1/pools/{pool}", "Get a pool"), a.getPool)
	routes.Register(request.Upsert("set-pool", "PATCH /v1/pools/{pool}", "Add or change a pool",
		"A change applies to all its domains at once. Omitted fields keep their values, and lists are replaced whole.",
	), request.Edit(a.Writer, a.setPool))
	routes.Register(request.Op("delete-pool", "DELETE /v1/pools/{pool}", "Delete an unused pool"),
		a.deletePool)
}

func listPools(ctx context.Context, _ *struct{}) (*listReply[api.Pool], error) {
	var pools []api.Pool
	for p := range request.FromContext(ctx).State.PlatformConfig().Pools() {
		pools = append(pools, viewPool(p, nil))
	}
	return newListReply(pools), nil
}

// getPool returns a pool, with a warning if a record that it includes has broken since it was set.
func (a *API) getPool(ctx context.Context, in *PoolPath) (*reply[api.Pool], error) {
	st := request.FromContext(ctx).State
	p, err := findPool(st, in.Pool)
	if err != nil {
		return nil, err
	}
	warnings := poolWarnings(st, p)
	ctx, cancel := context.WithTimeout(ctx, spfRecheckTimeout)
	defer cancel()
	if _, err := a.checkSPFIncludes(ctx, p.ID, p.PoolSpec); err != nil {
		warnings = append(warnings, err.Error())
	}
	return newReply(p.ETag(), viewPool(p, warnings)), nil
}

func (a *API) setPool(ctx context.Context, in *struct {
	PoolPath
	WriteParams
	Body api.PoolSettings
}) (*reply[api.Pool], error) {
	req := request.FromContext(ctx)
	if in.Pool == platform.DefaultPool && in.Body.Open != nil && !*in.Body.Open {
		return nil, request.InvalidField("open",
			"the default pool is always open, because new tenants start in it: add another pool")
	}
	old := platform.PoolSpec{SPFAll: "~all", RotationPolicy: keys.DefaultPolicy()}
	if p, ok := req.State.PlatformConfig().Pool(in.Pool); ok {
		old = p.PoolSpec
		req.Precondition.Exists = true // a retry must not reverse a deletion
	}
	spec, err := patchPool(req.State, old, in.Body)
	if err != nil {
		return nil, err
	}
	var warnings []string
	if !slices.Equal(old.SPF, spec.SPF) { // a broken include must not block other changes
		if warnings, err = a.checkSPFIncludes(ctx, in.Pool, spec); err != nil {
			return nil, err
		}
	}
	// Only the change gets these warnings, because a client cannot send back a pool that has any.
	warnings = append(warnings, a.checkOutsideHosts(ctx, old, spec)...)
	warnings = append(warnings, checkPublicAddresses(slices.Concat(in.Body.SPF, in.Body.Tracking))...)
	if isMoreLenient(spec.DMARC, old.DMARC) {
		warnings = append(warnings, "dmarc_policy: this lenient DMARC policy overrides the policies "+
			"of delegated customers who join the pool later, without another warning")
	}
	req.PreviewWarnings = warnings
	etag, err := a.write(ctx, in.WriteParams, platform.PutPool{ID: in.Pool, Spec: spec})
	if err != nil {
		return nil, err
	}
	st := a.Writer.LocalNode.State()
	p, err := findPool(st, in.Pool)
	if err != nil {
		return nil, err
	}
	return newReply(etag, viewPool(p, append(poolWarnings(st, p), warnings...))), nil
}

func (a *API) deletePool(ctx context.Context, in *struct {
	PoolPath
	WriteParams
}) (*struct{}, error) {
	_, err := a.write(ctx, in.WriteParams, platform.RemovePool{ID: in.Pool})
	return nil, err
}

func findPool(st state.State, id string) (*platform.Pool, error) {
	p, ok := st.PlatformConfig().Pool(id)
	if !ok {
		return nil, request.NotFound("pool", "pool %q not found", request.TruncateInput(id))
	}
	return p, nil
}

// patchPool returns old with the fields that the request sets. The syntax of CAA and DMARC values
// is checked only here, because it may change between releases. The state machine checks the rest.
func patchPool(st state.State, old platform.PoolSpec, in api.PoolSettings) (platform.PoolSpec, error) {
	s := old
	apply.SetIfPresent(&s.SPFAll, in.SPFAll)
	apply.SetIfPresent(&s.Open, in.Open)
	if in.SPF != nil {
		s.SPF = in.SPF
	}
	if in.RotationDays != nil {
		s.RotationPolicy.Period = time.Duration(*in.RotationDays) * 24 * time.Hour
	}
	err := cmp.Or(
		parseList("mx", &s.MX, in.MX, parseMX),
		parseField("reply_host", &s.ReplyHost, in.ReplyHost, dnsdata.ParseHostInput),
		parseTracking(&s, in.Tracking),
		parseList("caa", &s.CAA, in.CAA, checked(zone.CheckCAAIssuer)),
		parseField("dmarc_policy", &s.DMARC, in.DMARCPolicy, checked(dnsdata.CheckDMARCPolicy)),
		parseList("algorithms", &s.RotationPolicy.Algorithms, in.Algorithms, keys.ParseAlgorithm),
		parseField("fallback_address", &s.Fallback, in.FallbackAddress, parseFallback),
		parseField("cosigning_domain", &s.CosigningDomain, in.CosigningDomain, dnsdata.ParseHostInput),
	)
	s.Fallback.Owner = old.Fallback.Owner
	if err == nil && s.Fallback.Domain != old.Fallback.Domain {
		s.Fallback.Owner, err = findDomainOwner(st, "fallback_address", s.Fallback.Domain)
	}
	if err == nil && s.CosigningDomain != old.CosigningDomain {
		s.CosigningTenant, err = findDomainOwner(st, "cosigning_domain", s.CosigningDomain)
	}
	return s, err
}

func viewPool(p *platform.Pool, warnings []string) api.Pool {
	return api.Pool{ID: p.ID, Warnings: warnings, PoolSettings: api.PoolSettings{
		SPF:             append([]string{}, p.SPF...),
		SPFAll:          &p.SPFAll,
		MX:              request.Strings(p.MX),
		ReplyHost:       new(p.ReplyHost.Host()),
		Tracking:        p.Tracking(),
		CAA:             append([]string{}, p.CAA...),
		DMARCPolicy:     &p.DMARC,
		Algorithms:      request.Strings(p.RotationPolicy.Algorithms),
		RotationDays:    new(p.RotationPolicy.Days()),
		FallbackAddress: new(p.Fallback.String()),
		CosigningDomain: new(p.CosigningDomain.Host()),
		Open:            &p.Open,
	}}
}

// parseMX parses a host name that may follow a preference. The host of a null MX is a dot.
func parseMX(text string) (mx zone.MX, err error) {
	words := strings.Fields(text)
	preference := uint64(10)
	if len(words) == 2 {
		preference, err = strconv.ParseUint(words[0], 10, 16)
		words = words[1:]
	}
	if err != nil || len(words) != 1 {
		return mx, fmt.Errorf("%q must be a host, optionally after a preference from 0 to 65535",
			request.TruncateInput(text))
	}
	mx = zone.MX{Preference: uint16(preference), Host: dnsdata.Root}
	if words[0] != "." {
		mx.Host, err = dnsdata.ParseHostInput(words[0])
	}
	return mx, err
}

func parseTracking(s *platform.PoolSpec, texts []string) error {
	if texts == nil {
		return nil
	}
	s.TrackingAddresses, s.TrackingCNAME = nil, ""
	isHost := func(text string) bool { return !strings.Contains(text, ":") && strings.Trim(text, "0123456789.") != "" }
	switch {
	case !slices.ContainsFunc(texts, isHost):
		return parseList("tracking", &s.TrackingAddresses, texts, parseAddress)
	case len(texts) > 1:
		return request.InvalidField("tracking", "set either IP addresses or one host name (RFC 1034, section 3.6.2)")
	}
	return parseField("tracking[0]", &s.TrackingCNAME, &texts[0], dnsdata.ParseHostInput)
}

func parseFallback(text string) (platform.Fallback, error) {
	localPart, host, ok := strings.Cut(text, "@")
	domain, err := dnsdata.ParseHostInput(host)
	if !ok {
		err = fmt.Errorf("%q is not an address such as via-{tenant}@notify.example", request.TruncateInput(text))
	}
	return platform.Fallback{LocalPart: localPart, Domain: domain}, err
}

// findDomainOwner returns the tenant that has verified the domain n, or "" if n is empty. It fails
// unless there is exactly one. That domain will sign mail for a pool, so the pool records its
// tenant now. A tenant that adds the same name later then cannot take its place.
func findDomainOwner(st state.State, field string, n dnsdata.Name) (string, error) {
	if n == "" {
		return "", nil
	}
	tenant := ""
	for _, d := range st.OnceVerifiedDomainsNamed(n) {
		if d.State != state.DomainVerified {
			continue
		}
		if tenant != "" && tenant != d.Tenant {
			return "", request.InvalidField(field,
				"tenants %s and %s have both verified %s; delete the domain that is not yours",
				tenant, d.Tenant, n.Host())
		}
		tenant = d.Tenant
	}
	if tenant == "" {
		return "", request.InvalidField(field,
			"%s is not a verified domain; add it for one of your own tenants, and publish its DNS records", n.Host())
	}
	return tenant, nil
}

package platform

import (
	"context"
	"encoding/json"
	"errors"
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
	"authd/internal/mailvendor"
	"authd/keys"
	"authd/zone"
)

type (
	poolReply struct {
		ETag string `header:"ETag" doc:"Of what PATCH sets; for If-Match."`
		Body api.Pool
	}
	PoolPath struct {
		Pool string `path:"pool" maxLength:"63" example:"default"`
	}
)

// pools are what many domains share.
type pools struct {
	*request.Writer
	*request.Walks
	customers dnscheck.Prober // asks mail vendors' DNS, too; nil: this node cannot ask
}

// Register adds the operations.
func (h *pools) Register(to *request.Routes) {
	tags := []string{"Platform"}
	request.Add(to, huma.Operation{
		OperationID: "list-pools", Method: http.MethodGet, Path: "/v1/pools", Tags: tags, Summary: "List pools",
	}, request.Reader, func(ctx context.Context, in *request.Page) (*struct{ Body api.PoolList }, error) {
		var out struct{ Body api.PoolList }
		var err error
		out.Body.Items, out.Body.Next, err = request.Paged(*in, request.From(ctx).Machine.Zones().Pools(), func(p *platform.Pool) string { return p.ID }, viewPool)
		return &out, err
	})
	request.Add(to, huma.Operation{
		OperationID: "show-pool", Method: http.MethodGet, Path: "/v1/pools/{pool}", Tags: tags, Summary: "Show a pool",
	}, request.Reader, func(ctx context.Context, in *PoolPath) (*poolReply, error) {
		m := request.From(ctx).Machine
		if p, ok := m.Zones().Pool(in.Pool); ok && len(p.Tenants) > 0 && !request.From(ctx).ForHistory { // whose domains are no longer meant to be in it?
			done, err := h.Walk(ctx)
			if err != nil {
				return nil, err
			}
			defer done()
		}
		return poolOf(m, in.Pool)
	})
	request.Add(to, huma.Operation{
		OperationID: "patch-pool", Method: http.MethodPatch, Path: "/v1/pools/{pool}", Tags: tags,
		Summary:     "Add a pool, or change what it says for all its domains at once",
		Description: "A field that is left out stays as it is, also within click, dkim and names; in a new pool, it has its default. Lists and labels are replaced as a whole.",
	}, request.Admin|request.Conditional, h.patchPool)
	request.Add(to, huma.Operation{
		OperationID: "drop-pool", Method: http.MethodDelete, Path: "/v1/pools/{pool}", Tags: tags,
		Summary: "Remove a pool that no domain uses",
	}, request.Admin|request.Conditional, func(ctx context.Context, in *struct {
		PoolPath
		request.Wait
		request.Reason
	}) (*struct{}, error) {
		_, err := h.Write(ctx, in.Wait, in.Reason.Reason, platform.DropPool{ID: in.Pool})
		return nil, err
	})
	h.registerTenants(to)
}

type poolTenantInput struct {
	PoolPath
	Tenant string `path:"tenant" maxLength:"63" example:"acme"`
	request.Wait
	request.Reason
}

// registerTenants has the requests that change the list of a pool's tenants by one.
func (h *pools) registerTenants(to *request.Routes) {
	const path = "/v1/pools/{pool}/tenants/{tenant}"
	request.Add(to, huma.Operation{
		OperationID: "admit-tenant", Method: http.MethodPut, Path: path, Tags: []string{"Platform"},
		Summary:     "Let one more tenant use a pool that is limited to some",
		Description: "Send this for each customer who signs up. Nothing changes if the tenant is in the list already.",
	}, request.Admin, func(ctx context.Context, in *poolTenantInput) (*struct{}, error) {
		request.From(ctx).Undo = request.UndoByRemoving("/v1/pools/" + in.Pool + "/tenants/" + in.Tenant)
		_, err := h.Write(ctx, in.Wait, in.Reason.Reason, platform.AdmitTenant{Pool: in.Pool, Tenant: in.Tenant})
		return nil, err
	})
	request.Add(to, huma.Operation{
		OperationID: "exclude-tenant", Method: http.MethodDelete, Path: path, Tags: []string{"Platform"},
		Summary: "Keep a tenant's new domains out of a pool. Those that are in it stay",
	}, request.Admin, func(ctx context.Context, in *poolTenantInput) (*struct{}, error) {
		request.From(ctx).Undo = &api.Undo{Method: http.MethodPut, Path: "/v1/pools/" + in.Pool + "/tenants/" + in.Tenant}
		_, err := h.Write(ctx, in.Wait, in.Reason.Reason, platform.AdmitTenant{Pool: in.Pool, Tenant: in.Tenant, Out: true})
		return nil, err
	})
}

// patchPool changes the fields that the body has.
func (h *pools) patchPool(ctx context.Context, in *struct {
	PoolPath
	request.Wait
	request.Reason
	Body    api.PoolChange
	RawBody []byte
}) (*poolReply, error) {
	req := request.From(ctx)
	p, there := req.Machine.Zones().Pool(in.Pool)
	view := func() (v api.PoolSpec) { // a new copy each time: json.Unmarshal writes into the lists that are there
		if there {
			v = viewPool(p).PoolSpec
		}
		return v
	}
	read, spec := view(), view()
	if in.Body.Labels != nil {
		spec.Labels = nil
	}
	sent := struct{ Was *api.PoolSpec }{&read}
	if err := errors.Join(json.Unmarshal(in.RawBody, &spec), json.Unmarshal(in.RawBody, &sent)); err != nil {
		return nil, request.Invalid("", "%s", err)
	}
	was, err := readPool(read)
	if err != nil {
		return nil, err
	}
	wants, err := readPool(spec)
	if err != nil {
		return nil, err
	}
	if there && was.AlsoSigns == p.AlsoSigns {
		was.AlsoSignsTenant = p.AlsoSignsTenant
	}
	if wants.AlsoSigns == was.AlsoSigns {
		wants.AlsoSignsTenant = was.AlsoSignsTenant
	} else if wants.AlsoSignsTenant, err = alsoSignsTenant(req.Machine, wants.AlsoSigns); err != nil {
		return nil, err
	}
	unsure, err := h.checkVendors(ctx, in.Pool, wants)
	if err != nil {
		return nil, err
	}
	if there {
		if err := checkLeftHosts(req.Machine, p, wants); err != nil {
			return nil, err
		}
		req.Condition.Exists = true
		if slices.Equal(was.Tenants, wants.Tenants) { // a long list would not fit into the log twice
			was.Tenants, wants.Tenants = nil, nil
		}
	}
	result, err := h.Write(ctx, in.Wait, in.Reason.Reason, platform.PutPool{ID: in.Pool, Spec: wants, Was: &was})
	if err != nil {
		return nil, err
	}
	out, err := poolOf(h.Replica.Machine(), in.Pool)
	if err == nil {
		out.ETag = request.ETag(result.Tag)
		out.Body.Warnings = append(out.Body.Warnings, unsure...)
	}
	return out, err
}

// alsoSignsTenant returns the only tenant that has verified the domain n, or "" if n is empty.
// The pool's signers get that domain's keys, so the choice must not depend on later claims.
func alsoSignsTenant(m state.Machine, n zone.Name) (string, error) {
	if n == "" {
		return "", nil
	}
	tenant := ""
	for _, d := range m.DomainsNamed(n) {
		if d.State != state.Verified && d.State != state.Degraded {
			continue
		}
		if tenant != "" && tenant != d.Tenant {
			return "", request.Invalid("also_signs", "the tenants %s and %s have both verified %s: remove the domain that is not yours", tenant, d.Tenant, n.Host())
		}
		tenant = d.Tenant
	}
	if tenant == "" {
		return "", request.Invalid("also_signs", "%s is not a verified domain here: add it for a tenant of your own, and add its records to your DNS", n.Host())
	}
	return tenant, nil
}

// checkLeftHosts refuses a pool that loses its mail vendor and keeps the vendor's mail hosts. They take only bounces, and would become the
// MX of all delegated names. A host in a platform zone is not the vendor's.
func checkLeftHosts(m state.Machine, was *platform.Pool, wants platform.PoolSpec) error {
	if was.Vendor == "" || wants.Replies != "" {
		return nil
	}
	for _, mx := range wants.RepliesTo() {
		if at, _ := standing(m, mx.Host); at == hostElsewhere && slices.ContainsFunc(was.MX, func(old zone.MX) bool { return old.Host == mx.Host }) {
			return request.Invalid("mx", "%s takes the bounces of the mail vendor %s, and would get all replies to delegated names: "+
				"name your own mail hosts, or a host for replies: authd pool set %s --vendor none --mx '10 HOST'", mx.Host.Host(), was.Vendor, was.ID)
		}
	}
	return nil
}

func poolOf(m state.Machine, id string) (*poolReply, error) {
	p, ok := m.Zones().Pool(id)
	if !ok {
		return nil, request.NotFound("pool", "there is no pool %q", request.Bounded(id))
	}
	out := viewPool(p)
	out.Warnings = poolWarnings(m, p)
	return &poolReply{request.ETag(p.Tag()), out}, nil
}

// readPool turns names, addresses and durations into types, and asks whether receivers
// will read the DMARC policy. What else a pool may say is decided by the machine.
func readPool(in api.PoolSpec) (platform.PoolSpec, error) {
	out := platform.PoolSpec{SPF: in.SPF, SPFIncludes: zone.SPFLookups(in.SPF) > 0, SPFAll: in.SPFAll, CAA: in.CAA, DMARC: in.DMARC, Labels: in.Labels, Tenants: in.Tenants}
	out.Vendor, out.OwnFrom, out.Delegated = in.Vendor, in.OwnFrom, in.Delegated
	out.Wildcard = in.Wildcard
	out.VendorWildcard = mailvendor.HasOwnKeys(in.Vendor)
	out.KeepPending = in.KeepPending != nil && *in.KeepPending
	out.Names = platform.NamePattern{DKIM: in.Names.DKIM, Bounce: in.Names.Bounce, Click: in.Names.Click}
	if err := request.CheckPolicy(in.DMARC); err != nil {
		return out, err
	}
	if out.SPFAll == "" {
		out.SPFAll = "~all"
	}
	for i, mx := range in.MX {
		n, err := zone.Root, error(nil)
		if mx.Host != "." { // a null MX, which the machine wants alone
			n, err = request.Host(request.Indexed("mx", i)+".host", mx.Host)
		}
		if err != nil {
			return out, err
		}
		out.MX = append(out.MX, zone.MX{Preference: mx.Preference, Host: n})
	}
	for i, ca := range in.CAA {
		if err := zone.CheckIssuer(ca); err != nil {
			return out, request.Invalid(request.Indexed("caa", i), "%s", err)
		}
	}
	a, err := request.Addresses("click.a", in.Click.A)
	if err != nil {
		return out, err
	}
	for i, one := range a {
		if !one.Is4() {
			return out, request.Invalid(request.Indexed("click.a", i), "%s is not an IPv4 address; put it into click.aaaa", one)
		}
	}
	aaaa, err := request.Addresses("click.aaaa", in.Click.AAAA)
	if err != nil {
		return out, err
	}
	for i, one := range aaaa {
		if !one.Is6() {
			return out, request.Invalid(request.Indexed("click.aaaa", i), "%s is not an IPv6 address; put it into click.a", one)
		}
	}
	out.ClickA = append(a, aaaa...)
	if in.Click.CNAME != "" {
		if out.ClickCNAME, err = request.Host("click.cname", in.Click.CNAME); err != nil {
			return out, err
		}
	}
	if in.Replies != "" {
		if out.Replies, err = request.Host("replies", in.Replies); err != nil {
			return out, err
		}
	}
	if in.AlsoSigns != "" {
		if out.AlsoSigns, err = request.Host("also_signs", in.AlsoSigns); err != nil {
			return out, err
		}
	}
	out.Policy, err = readPolicy(in.DKIM)
	return out, err
}

func readPolicy(in api.DKIM) (keys.Policy, error) {
	p := keys.DefaultPolicy()
	given := in.Delays()
	for _, d := range p.Delays() {
		text := *given[d.Name]
		if text == "" {
			continue
		}
		v, err := time.ParseDuration(text)
		if err != nil || v < 0 || v%time.Second != 0 {
			return p, request.Invalid("dkim."+d.Name, "%q is not a duration of whole seconds, such as 2160h", request.Bounded(text))
		}
		*d.Value = v
	}
	if len(in.Algorithms) == 0 {
		return p, nil
	}
	p.Algorithms = nil
	for i, text := range in.Algorithms {
		a, err := keys.ParseAlgorithm(text)
		if err != nil {
			return p, request.Invalid(request.Indexed("dkim.algorithms", i), "%s", err)
		}
		p.Algorithms = append(p.Algorithms, a)
	}
	return p, nil
}

func viewPool(p *platform.Pool) api.Pool {
	out := api.Pool{ID: p.ID, Serial: p.Serial, PoolSpec: api.PoolSpec{
		SPF: append([]string{}, p.SPF...), SPFAll: p.SPFAll, MX: []api.MX{}, Click: api.Click{A: []string{}, AAAA: []string{}},
		CAA: append([]string{}, p.CAA...), DMARC: p.DMARC, DKIM: ViewPolicy(p.Policy), Labels: request.Labels(p.Labels), Tenants: append([]string{}, p.Tenants...),
		Names: api.PoolNames{DKIM: p.Names.DKIM, Bounce: p.Names.Bounce, Click: p.Names.Click},
	}}
	out.Vendor, out.OwnFrom, out.Delegated = p.Vendor, p.OwnFrom, p.Delegated
	out.Wildcard = p.Wildcard
	if p.KeepPending {
		out.KeepPending = new(true)
	}
	for _, mx := range p.MX {
		out.MX = append(out.MX, api.MX{Preference: mx.Preference, Host: mx.Host.String()})
	}
	for _, a := range p.ClickA {
		if a.Is4() {
			out.Click.A = append(out.Click.A, a.String())
		} else {
			out.Click.AAAA = append(out.Click.AAAA, a.String())
		}
	}
	if p.ClickCNAME != "" {
		out.Click.CNAME = p.ClickCNAME.String()
	}
	if p.Replies != "" {
		out.Replies = p.Replies.Host()
	}
	if p.AlsoSigns != "" {
		out.AlsoSigns = p.AlsoSigns.Host()
	}
	return out
}

// ViewPolicy shows the rules for key rotation.
func ViewPolicy(p keys.Policy) api.DKIM {
	out := api.DKIM{Algorithms: request.Texts(p.Algorithms)}
	shown := out.Delays()
	for _, d := range p.Delays() {
		*shown[d.Name] = span(*d.Value)
	}
	return out
}

// span writes a duration without its zero tail: 2160h, not 2160h0m0s.
func span(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

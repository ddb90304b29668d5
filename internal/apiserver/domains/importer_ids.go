package domains

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/zone"
)

// After a loss of all data, the customers' records still have the IDs. An import can use them again.

// idsAtOnce is how many customers' DNS is asked at once for one request. Each name server gets a few queries a second anyway.
const idsAtOnce = 32

func (h *importer) registerIDs(to *request.Routes) {
	request.Add(to, huma.Operation{
		OperationID: "find-ids", Method: http.MethodPost, Path: "/v1/import/ids", Tags: []string{"Domains"},
		Summary: "Find the IDs of lost domains in their customers' DNS",
		Description: "For a cluster that has lost all data and all backups. It changes nothing. Send a few hundred items at once, because " +
			"authd sends few queries a second to each name server. Then import the items with the id and the copied names from here.",
		MaxBodyBytes: MaxImportBody, SkipValidateBody: true,
	}, request.Admin, h.findIDs)
}

func (h *importer) findIDs(ctx context.Context, in *struct{ Body api.Import }) (*struct{ Body api.FoundIDs }, error) {
	if h.customers == nil {
		return nil, request.Problem(http.StatusBadGateway, api.CodeUnasked, "", "this node cannot ask customers' name servers: see its log")
	}
	m, out := request.From(ctx).Machine, api.FoundIDs{Results: make([]api.FoundID, len(in.Body.Items))}
	var group errgroup.Group
	group.SetLimit(idsAtOnce)
	for i, item := range in.Body.Items {
		group.Go(func() (err error) {
			out.Results[i], err = h.findID(ctx, m, item)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return &struct{ Body api.FoundIDs }{out}, nil
}

// findID searches the DNS of one customer.
func (h *importer) findID(ctx context.Context, m state.Machine, item api.ImportItem) (api.FoundID, error) {
	c, err := readItem(m, item)
	if err == nil {
		splitTargets(m, &c.Bound)
		if d := c.listed(m, item); d != nil {
			return api.FoundID{Status: "exists", ID: d.ID.String()}, nil
		}
	}
	var d *state.Domain
	if err == nil {
		d, err = h.imagined(m, c)
	}
	if p := request.AsFailure(err); p != nil {
		return api.FoundID{Status: "refused", Detail: p.Detail}, nil
	}
	if err != nil {
		return api.FoundID{}, err
	}
	asking, asked := dnsprobe.Begin(ctx, dnsprobe.Proven)
	defer asked.End()
	copied, err := dnscheck.FindCopied(asking, h.customers, m, d)
	if err != nil {
		return api.FoundID{}, fmt.Errorf("looking for the ID of %s: %w", d.Name.Host(), err)
	}
	if len(copied.Silent) > 0 {
		return api.FoundID{Status: "silent", Detail: strings.Join(copied.Silent, "; ")}, nil
	}
	if len(copied.Names) == 0 {
		return api.FoundID{Status: "none", Detail: strings.Join(copied.Others, "; ")}, nil
	}
	return h.chosen(m, d, copied.Names), nil
}

// imagined is the domain that an item would make, so that it says where the customer's records are.
func (h *importer) imagined(m state.Machine, c newDomain) (*state.Domain, error) {
	command, err := h.maker.drawn(c)
	if err != nil {
		return nil, err
	}
	run := importRun{dry: &m}
	if _, ok := m.Accounts().Tenant(c.Tenant); !ok {
		if r := run.try([]state.Command{accounts.AddTenant{ID: c.Tenant, Name: c.Tenant}})[0]; r.Refusal != nil {
			return nil, request.Refused(r.Refusal)
		}
	}
	if r := run.try([]state.Command{command})[0]; r.Refusal != nil {
		return nil, request.Refused(r.Refusal)
	}
	d, ok := m.Domain(command.ID)
	if !ok {
		return nil, fmt.Errorf("trying to add %s: it is not there", c.Name.Host())
	}
	return d, nil
}

// chosen is the ID that proves most, and the names that have it. A customer may have records for several domains.
func (h *importer) chosen(m state.Machine, d *state.Domain, names []zone.Name) api.FoundID {
	var best state.ID
	var proof keyring.Proof
	for _, n := range names {
		id, _ := state.IDIn(n)
		if p := h.maker.Material.Proves(id, d.Name, d.Tenant); best == (state.ID{}) || p > proof {
			best, proof = id, p
		}
	}
	found := api.FoundID{Status: "found", ID: best.String(), Proves: proof.String()}
	for _, n := range names {
		if id, _ := state.IDIn(n); id != best || slices.Contains(found.Copied, n.Host()) {
			continue
		}
		found.Copied = append(found.Copied, n.Host())
		apex, server := m.Lacks(n)
		if apex != "" && !slices.Contains(found.Lacks, "zone "+apex.Host()) {
			found.Lacks = append(found.Lacks, "zone "+apex.Host())
		}
		if server != "" {
			found.Lacks = append(found.Lacks, "nameserver "+server)
		}
	}
	return found
}

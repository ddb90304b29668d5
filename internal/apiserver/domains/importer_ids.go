package domains

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
)

// If a cluster loses all its data, the customers' records still contain the domain IDs. An import
// can reuse them, so that customers need not change their DNS.

// maxConcurrentIDLookups limits the domains that one request looks up concurrently. Queries to each
// name server are limited to a few per second in any case.
const maxConcurrentIDLookups = 32

func (im *importer) recoverDomainIDs(
	ctx context.Context, in *struct{ Body api.ImportRequest },
) (*struct{ Body api.RecoveredDomainIDList }, error) {
	st := request.FromContext(ctx).State
	out := api.RecoveredDomainIDList{Results: make([]api.RecoveredDomainID, len(in.Body.Items))}
	var group errgroup.Group
	group.SetLimit(maxConcurrentIDLookups)
	for i, item := range in.Body.Items {
		group.Go(func() (err error) {
			out.Results[i], err = im.recoverDomainID(ctx, st, item)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return request.Reply(out), nil
}

// recoverDomainID searches the customer's DNS for the ID of one import item.
func (im *importer) recoverDomainID(
	ctx context.Context, st state.State, item api.ImportItem,
) (api.RecoveredDomainID, error) {
	// The domain that an import would add determines the names of the customer's records.
	batch := im.plan(st, []api.ImportItem{item}, false)
	row := batch[0]
	if row.existing != nil {
		return api.RecoveredDomainID{Status: "exists", ID: row.existing.ID.String()}, nil
	}
	d, _ := batch.simulate(st).Domain(row.command.ID)
	if row.rejection != nil {
		row.err = request.FromRejection(row.rejection)
	}
	if p := request.AsClientError(row.err); p != nil {
		return api.RecoveredDomainID{Status: "rejected", Detail: p.Detail}, nil
	}
	if row.err != nil {
		return api.RecoveredDomainID{}, row.err
	}
	budgetCtx, budget := dnsprobe.WithQueryBudget(ctx, dnsprobe.PriorityProvenInteractive)
	defer budget.Release()
	published, err := dnscheck.FindPublishedIDs(budgetCtx, im.prober, st, d)
	if err != nil {
		return api.RecoveredDomainID{}, fmt.Errorf("look up ID of %s: %w", d.Name.Host(), err)
	}
	if len(published.Failures) > 0 {
		return api.RecoveredDomainID{Status: "unreachable", Detail: strings.Join(published.Failures, "; ")}, nil
	}
	if len(published.TargetsWithID) == 0 {
		return api.RecoveredDomainID{Status: "not_found", Detail: strings.Join(published.OtherRecords, "; ")}, nil
	}
	return im.chooseBestProvenID(st, d, published.TargetsWithID), nil
}

// chooseBestProvenID returns the ID in names with the strongest proof of ownership, along with the
// names that contain it. A customer may have records for several domains.
func (im *importer) chooseBestProvenID(st state.State, d *state.Domain, names []zone.Name) api.RecoveredDomainID {
	var best state.ID
	var proof keyring.DomainIDProof
	for _, n := range names {
		id, _ := state.FindIDInName(n)
		if p := im.keyring.VerifyDomainID(id, d.Name, d.Tenant); best == (state.ID{}) || p > proof {
			best, proof = id, p
		}
	}
	found := api.RecoveredDomainID{Status: "found", ID: best.String(), VerifiedMatch: proof.String()}
	for _, n := range names {
		if id, _ := state.FindIDInName(n); id != best || slices.Contains(found.ExistingTargetNames, n.Host()) {
			continue
		}
		found.ExistingTargetNames = append(found.ExistingTargetNames, n.Host())
		apex, server := st.MissingZoneAndServerFor(n)
		if apex != "" && !slices.Contains(found.MissingZonesAndNameservers, "zone "+apex.Host()) {
			found.MissingZonesAndNameservers = append(found.MissingZonesAndNameservers, "zone "+apex.Host())
		}
		if server != "" {
			found.MissingZonesAndNameservers = append(found.MissingZonesAndNameservers, "nameserver "+server)
		}
	}
	return found
}

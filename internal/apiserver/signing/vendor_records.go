package signing

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/keys"
	"authd/mailauth"
	"authd/zone"
)

// Some mail vendors sign with their own keys and specify the DNS records that they need. The
// vendor's connector submits these records, and authd publishes them in the customer's delegated
// domain. Customers in CNAME mode add a *._domainkey record, which matches any selector.
//
// Publishing a key allows signing as the customer, so the connector's token can publish only the
// keys and records that the vendor documents, and only in the token's pools. If it changes the
// keys of unusually many domains, further changes are blocked until an admin allows them. It can
// never remove a domain's last key.

// VendorUsesOwnKeys reports whether a mail vendor signs with its own keys.
func VendorUsesOwnKeys(vendor string) bool {
	return slices.Contains(state.VendorsWithOwnKeys(), vendor)
}

const (
	// Within vendorKeyChangePeriod, a node lets one token add or remove keys for
	// minVendorKeyChangeLimit registered domains, or for the number of domains in its pools divided
	// by vendorKeyChangeLimitDivisor if that is more. Further changes need an admin's approval.
	minVendorKeyChangeLimit, vendorKeyChangeLimitDivisor = 100, 50
	vendorKeyChangePeriod                                = 24 * time.Hour
)

// A vendorRecordHandler publishes the DNS records that mail vendors require.
type vendorRecordHandler struct {
	*request.Writer
	customerDNS dnscheck.Prober // nil if this node cannot query customers' DNS
	now         func() time.Time

	mu                    sync.Mutex                                 // guards the fields below
	keyChangePeriodStart  time.Time                                  // start of the current vendorKeyChangePeriod
	changedDomainsByToken map[string]map[tenantRegisteredDomain]bool // domains whose keys changed, by token ID
}

func (h *vendorRecordHandler) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "put-vendor-records", Method: http.MethodPut, Path: "/v1/signers/{name}/records/{domain}", Tags: []string{"Signing"},
		Summary: "Publish the records that a mail vendor requires for a domain",
		Description: "Requires a token with the `vendor:postmark` scope. Only the record names and types that Postmark documents are accepted. The " +
			"domain's other records are kept. In CNAME mode, one key is published through `*._domainkey`, and no other records. With " +
			"`wait=propagated`, the response is delayed until every serving node serves the records, even if they already existed.",
	}, request.AccessVendor, h.putRecords)
	request.Register(routes, huma.Operation{
		OperationID: "delete-vendor-records", Method: http.MethodDelete, Path: "/v1/signers/{name}/records/{domain}", Tags: []string{"Signing"},
		Summary: "Delete a mail vendor's records from a domain",
	}, request.AccessAdmin, h.deleteRecords)
	request.Register(routes, huma.Operation{
		OperationID: "lift-vendor-key-limit", Method: http.MethodPost, Path: "/v1/signers/{name}/lift-key-limit", Tags: []string{"Signing"},
		Summary: "Lift the limit on new keys from a mail vendor's connector for one day",
	}, request.AccessAdmin, h.liftKeyChangeLimit)
}

// VendorPath holds the path parameters that name a mail vendor and a domain.
type VendorPath struct {
	Name   string `path:"name" maxLength:"64" example:"postmark"`
	Domain string `path:"domain" maxLength:"254" example:"mail.customer.example"`
}

func (h *vendorRecordHandler) putRecords(ctx context.Context, in *struct {
	VendorPath
	request.WaitParam
	Body api.VendorRecords
}) (*struct{}, error) {
	req := request.FromContext(ctx)
	if p := request.CheckSignerName("name", in.Name); p != nil {
		return nil, p
	}
	if req.Caller.Scope != accounts.ScopeVendor {
		return nil, request.Forbidden("", "this operation requires a mail vendor connector's token, with a scope such as vendor:postmark. To set other records, use PATCH /v1/domains/{domain}/records")
	}
	if err := req.Reauthenticate(h.Replica.State(), h.now()); err != nil {
		return nil, err
	}
	if err := authorizeVendorReport(req, in.Name, req.Caller.Token.Vendor); err != nil {
		return nil, err
	}
	d, err := findVendorDomain(req, in.Domain)
	if err != nil {
		return nil, err
	}
	return nil, h.publish(ctx, in.WaitParam, in.Name, req.Caller.Token.Vendor, d, in.Body.Items)
}

// publish stores the keys and records that the account with the given name and kind requires for d.
func (h *vendorRecordHandler) publish(ctx context.Context, wait request.WaitParam, name, kind string, d *state.Domain, items []api.VendorRecord) error {
	st := request.FromContext(ctx).State
	specs, sets, err := parseVendorRecords(d, kind, items)
	if err != nil {
		return err
	}
	c := state.PutExternalKeys{Domain: d.ID, Transport: name, Keys: specs}
	next, rejection := st.WithExternalKeys(d, c, request.ClusterTime(st, h.now()))
	if rejection != nil {
		return request.FromRejection(rejection)
	}
	if d.HasActiveExternalKey(name) && !next.HasActiveExternalKey(name) {
		return request.Forbidden("items", "cannot delete the last key of %s, because receivers would reject all of its mail; publish the next key first. If you no longer use the vendor, an admin can delete its keys: authd signer delete %s", d.Name.Host(), name)
	}
	changesKeys := !slices.Equal(d.External, next.External)
	if changesKeys || slices.ContainsFunc(sets, func(s zone.RRset) bool { return len(s.Data) == 0 }) {
		if err := h.checkKeyChangeLimit(ctx, name, d); err != nil {
			return err
		}
	}
	reason := "required by mail vendor " + name
	if changesKeys {
		c.SelectorUnconfirmed = next.WildcardKey() != nil && st.Settings().RequiresVerification(d) && !dnscheck.ReachesWildcardTarget(ctx, h.customerDNS, st, next)
	}
	index, err := h.storeKeysAndRecords(ctx, reason, c, changesKeys, sets)
	if err != nil {
		return err
	}
	// Even if nothing changed, another node may not serve the records yet.
	return h.AwaitPropagationIfRequested(ctx, wait, index, vendorRecordQuestions(d, items)...)
}

// storeKeysAndRecords proposes sets and, if changesKeys is set, c. It returns a log index at which
// both are applied.
func (h *vendorRecordHandler) storeKeysAndRecords(ctx context.Context, reason string, c state.PutExternalKeys, changesKeys bool, sets []zone.RRset) (uint64, error) {
	var commands []state.Command
	if changesKeys {
		commands = append(commands, c)
	}
	if len(sets) > 0 {
		commands = append(commands, state.SetRecords{Domain: c.Domain, RRsets: sets})
	}
	if len(commands) == 0 {
		return request.FromContext(ctx).State.Index(), nil
	}
	results, index, err := h.Propose(ctx, reason, commands...)
	for _, r := range results {
		if r.Rejection != nil {
			return 0, request.FromRejection(r.Rejection)
		}
	}
	return index, err
}

// findVendorDomain returns the verified domain named text in the pools of the caller's token.
func findVendorDomain(r *request.Request, text string) (*state.Domain, error) {
	n, err := request.ParseHost("domain", text)
	if err != nil {
		return nil, err
	}
	if d := r.State.BestSigningDomain(n, r.Caller.ActsFor); d != nil && d.Name == n {
		return d, nil
	}
	return nil, request.NotFound("domain", "verified domain %q not found in this token's pools", n.Host())
}

// parseVendorRecords validates items. It returns the keys among them, and the other RRsets that
// differ from those of d. A domain in CNAME mode has no such RRsets.
func parseVendorRecords(d *state.Domain, vendor string, items []api.VendorRecord) (specs []state.ExternalKeySpec, sets []zone.RRset, err error) {
	for i, item := range items {
		field := request.IndexedField("items", i)
		selector, isKey := strings.CutSuffix(item.Name, "._domainkey")
		if isKey && item.Type == zone.TypeTXT.String() && state.IsVendorSelector(vendor, selector) {
			if err := checkVendorKey(item.Value); err != nil && item.Value != "" {
				return nil, nil, request.InvalidField(field+".value", "%s", err)
			}
			specs = append(specs, state.ExternalKeySpec{Selector: selector, Payload: item.Value, Retired: item.Retired})
			continue
		}
		set, err := platform.ParseRRset(d.Name, api.RRset{Name: item.Name, Type: item.Type})
		if err != nil || !state.IsVendorRecord(vendor, d, set) {
			return nil, nil, request.Forbidden(field, "%s %s is not one of the records that this vendor is allowed to publish", request.TruncateInput(item.Name), request.TruncateInput(item.Type))
		}
		if item.Value == "" {
			if platform.ContainsRRset(d.Records, set) {
				sets = append(sets, set)
			}
			continue
		}
		if set, err = platform.ParseRRset(d.Name, api.RRset{Name: item.Name, Type: item.Type, Values: []string{item.Value}}); err != nil {
			return nil, nil, err
		}
		if !state.IsVendorRecord(vendor, d, set) {
			return nil, nil, request.InvalidField(field+".value", "value %s is not one that this vendor is allowed to publish at %s", request.TruncateInput(item.Value), request.TruncateInput(item.Name))
		}
		if d.Mode == zone.ModeDelegated && !slices.ContainsFunc(d.Records, func(s zone.RRset) bool {
			return s.Owner == set.Owner && s.Type == set.Type && slices.EqualFunc(s.Data, set.Data, bytes.Equal)
		}) {
			sets = append(sets, set)
		}
	}
	return specs, sets, nil
}

// checkVendorKey rejects a key record with which mail would not pass DKIM at all receivers. The text
// is published unchanged, and the sending decision relies on every published key.
func checkVendorKey(text string) error {
	record, err := mailauth.ParseDKIM(text)
	switch {
	case err != nil:
		return err
	case record.Testing:
		return errors.New("the key has the flag t=y, so receivers would treat its mail as unsigned: turn off test mode at the vendor")
	case record.KeyType != "rsa":
		return errors.New("most receivers verify only RSA keys: create one at the vendor")
	}
	_, err = keys.ParseRecord(text)
	return err
}

// vendorRecordQuestions returns the DNS questions for items, which parseVendorRecords must have
// accepted.
func vendorRecordQuestions(d *state.Domain, items []api.VendorRecord) (list []zone.Question) {
	if r, ok := d.DKIMWildcardRecord(); ok {
		return []zone.Question{{Name: r.Target, Type: zone.TypeTXT}}
	}
	for _, item := range items {
		if set, err := platform.ParseRRset(d.Name, api.RRset{Name: item.Name, Type: item.Type}); err == nil {
			list = append(list, zone.Question{Name: set.Owner, Type: set.Type})
		}
	}
	return list
}

// checkKeyChangeLimit counts a key change for d and returns an error if the token has exceeded its
// limit. It then also records a problem on the vendor's account, which blocks key changes by all
// connectors until an admin allows them.
func (h *vendorRecordHandler) checkKeyChangeLimit(ctx context.Context, name string, d *state.Domain) error {
	req, now := request.FromContext(ctx), h.now()
	if v, ok := req.State.Vendor(name); ok && v.KeyLimitLiftedUntil > now.Unix() {
		return nil
	}
	errLimit := request.Errorf(http.StatusConflict, api.CodeConfirmationRequired, "", "the connector has changed unusually many keys, so further changes need an operator's approval. To lift the limit for one day, run: authd signer lift-key-limit %s", name)
	for v := range req.State.Vendors() {
		if v.Account.Problem == api.AccountTooManyNewKeys {
			return errLimit
		}
	}
	limit := 0
	for _, pool := range req.Caller.ActsFor.Pools {
		if p, ok := req.State.PlatformConfig().Pool(pool); ok {
			limit += p.DomainCount() / vendorKeyChangeLimitDivisor
		}
	}
	if h.countKeyChange(req.Caller.ID, d, now) <= max(limit, minVendorKeyChangeLimit) {
		return nil
	}
	account := state.VendorAccount{Kind: req.Caller.Token.Vendor, Problem: api.AccountTooManyNewKeys}
	if _, err := h.Write(ctx, request.WaitParam{}, "", state.RecordVendorStatus{Name: name, ConnectorTokenID: req.Caller.ID, Account: &account}); err != nil {
		return err
	}
	return errLimit
}

// A tenantRegisteredDomain is a registered domain of one tenant. Key changes are counted in this
// unit, so that a tenant with hundreds of subdomains cannot use up the limit.
type tenantRegisteredDomain struct {
	tenant string
	domain zone.Name
}

// countKeyChange records that token changed a key of d. It returns the number of registered domains
// for which the token has done so in the current period.
func (h *vendorRecordHandler) countKeyChange(token string, d *state.Domain, now time.Time) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	if now.Sub(h.keyChangePeriodStart) >= vendorKeyChangePeriod {
		h.keyChangePeriodStart = now
		h.changedDomainsByToken = map[string]map[tenantRegisteredDomain]bool{}
	}
	if h.changedDomainsByToken[token] == nil {
		h.changedDomainsByToken[token] = map[tenantRegisteredDomain]bool{}
	}
	h.changedDomainsByToken[token][tenantRegisteredDomain{d.Tenant, cmp.Or(d.PurchasedDomain, d.RegisteredDomain, d.Name)}] = true
	return len(h.changedDomainsByToken[token])
}

func (h *vendorRecordHandler) liftKeyChangeLimit(ctx context.Context, in *struct {
	Name string `path:"name" maxLength:"64" example:"postmark"`
	request.ReasonParam
}) (*struct{}, error) {
	v, err := findVendor(request.FromContext(ctx).State, in.Name)
	if err != nil {
		return nil, err
	}
	c := state.RecordVendorStatus{Name: in.Name, KeyLimitLiftedUntil: h.now().Add(vendorKeyChangePeriod).Unix()}
	if v.Account.Problem == api.AccountTooManyNewKeys {
		c.Account = &state.VendorAccount{Kind: v.Account.Kind}
	}
	_, err = h.Write(ctx, request.WaitParam{}, in.ReasonParam.Reason, c)
	return nil, err
}

// findVendor returns the named vendor account, or a 404 error if its connector has never reported.
func findVendor(st state.State, name string) (*state.Vendor, error) {
	if v, ok := st.Vendor(name); ok {
		return v, nil
	}
	return nil, request.NotFound("name", "mail vendor %q not found; to list the vendors that have reported, run: authd signer list", request.TruncateInput(name))
}

// deleteRecords removes the keys and records that a vendor's connector published for a domain. It
// keeps the fixed records if another account at the same vendor has the domain.
func (h *vendorRecordHandler) deleteRecords(ctx context.Context, in *struct {
	VendorPath
	request.ReasonParam
}) (*struct{}, error) {
	st := request.FromContext(ctx).State
	d, err := request.FindDomain(st, request.FromContext(ctx).Caller, in.Domain)
	if err != nil {
		return nil, err
	}
	v, err := findVendor(st, in.Name)
	if err != nil {
		return nil, err
	}
	isShared := false
	for other := range st.VendorStatuses(d) {
		isShared = isShared || other != v && other.Account.Kind == v.Account.Kind
	}
	c := state.PutExternalKeys{Domain: d.ID, Transport: v.Name}
	for _, k := range d.External {
		if k.Transport == v.Name {
			c.Keys = append(c.Keys, state.ExternalKeySpec{Selector: k.Selector})
		}
	}
	var sets []zone.RRset
	for _, s := range d.Records {
		if !isShared && state.IsVendorRecord(v.Account.Kind, d, s) {
			sets = append(sets, zone.RRset{Owner: s.Owner, Type: s.Type})
		}
	}
	_, err = h.storeKeysAndRecords(ctx, in.ReasonParam.Reason, c, len(c.Keys) > 0, sets)
	return nil, err
}

package domains

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// A newDomainRequest is a validated request to add a domain. Its command has no keys yet, and no ID
// unless an import supplied one.
type newDomainRequest struct {
	state.AddDomain
	algorithmsToGenerate []keys.Algorithm // algorithms for which keys must be generated
	importedKeys         []importedInitialKey
	fromDomain           zone.Name // the part after the @, if the request used the from field
}

// An importedInitialKey is a private key that is imported together with a new domain.
type importedInitialKey struct {
	selector string
	pair     *keys.Pair
}

// parseNewDomain parses a request to add a domain and does the validation that does not depend on
// the state machine.
func parseNewDomain(st state.State, in api.NewDomain, isAdmin bool) (newDomainRequest, error) {
	var c newDomainRequest
	if len(in.ExistingKeys) > 0 && !isAdmin {
		return c, request.Forbidden("existing_keys", "only an admin can import private keys: omit existing_keys to let authd generate them")
	}
	if in.Pool == "" {
		in.Pool = st.TenantPool(in.Tenant)
	}
	// The state machine repeats this check with the caller's exact role.
	role := accounts.RoleApp
	if isAdmin {
		role = accounts.RoleAdmin
	}
	pool, r := st.ChoosePool(in.Pool, in.Tenant, role)
	if r != nil {
		return c, request.FromRejection(r)
	}
	n, mode, err := c.parseNameAndMode(in, pool)
	if err != nil {
		return c, err
	}
	if err := request.CheckDMARCPolicy(in.DMARCPolicy); err != nil {
		return c, err
	}
	if err := checkDMARCReportHosts(st, in.DMARCPolicy, isAdmin); err != nil {
		return c, err
	}
	registrable, isSuffix := request.LookupRegistrableDomain(n)
	c.AddDomain = state.AddDomain{
		Name: n, Mode: mode, Tenant: in.Tenant, Pool: in.Pool, DMARC: in.DMARCPolicy,
		RegisteredDomain: registrable, IsPublicSuffix: isSuffix, PurchasedDomain: request.DomainBoughtFromRegistry(registrable), AllowApexDelegation: in.AllowApexDelegation,
	}
	if c.fromDomain != "" {
		c.FromNames = []zone.Name{c.fromDomain}
	}
	if in.CNAMELabels != nil {
		c.CustomerNames = toCustomerNames(in.CNAMELabels)
	}
	if in.AllowApexDelegation && !isAdmin {
		return c, request.Forbidden("allow_apex_delegation", "only an admin can allow a public suffix or the delegation of a registered domain: omit allow_apex_delegation")
	}
	if in.CNAMETargets != nil {
		if !isAdmin {
			return c, request.Forbidden("cname_targets", "only an admin can choose CNAME targets: omit cname_targets")
		}
		if c.BoundTargets, err = parseTargets(*in.CNAMETargets); err != nil {
			return c, err
		}
	}
	c.algorithmsToGenerate = slices.Clone(pool.RotationPolicy.Algorithms)
	if in.SigningScope != "" {
		if len(in.ExistingKeys) == 0 {
			return c, request.InvalidField("signing_scope", "signing_scope can be set only together with existing_keys; otherwise it is determined by the customer's DNS")
		}
		if c.SigningScope, err = request.ParseHost("signing_scope", in.SigningScope); err != nil {
			return c, err
		}
	}
	return c, c.parseImportedKeys(in.ExistingKeys)
}

// parseNameAndMode determines the name and mode of the new domain. It sets c.from if the request
// uses the from field.
func (c *newDomainRequest) parseNameAndMode(in api.NewDomain, pool *platform.Pool) (n zone.Name, mode zone.Mode, err error) {
	if in.Mode != "" {
		if mode, err = parseMode(in.Mode); err != nil {
			return "", 0, err
		}
	}
	switch {
	case in.FromAddress == "" && in.Domain == "":
		return "", 0, request.InvalidField("from", "the domain name is missing: set from to the customer's input, such as customer.example")
	case in.FromAddress != "" && in.Domain != "":
		return "", 0, request.InvalidField("", "set either from or domain, not both")
	case in.FromAddress != "":
		if c.fromDomain, err = parseFromDomain(in.FromAddress); err != nil {
			return "", 0, err
		}
		if mode == 0 {
			mode = zone.ModeCNAME
		}
		n, r := platform.DomainToSetUpFor(c.fromDomain, request.RegisteredDomain(c.fromDomain), mode)
		if r != nil {
			return "", 0, request.FromRejection(r)
		}
		return n, mode, nil
	case mode == 0:
		return "", 0, request.InvalidField("mode", "mode is required with domain: set it to delegated or cname, or pass the customer's input in from instead")
	}
	n, err = request.ParseMailDomain("domain", in.Domain)
	return n, mode, err
}

// annotateError adds a reason code to err if it is about the domain's name, and makes it refer to
// the field that the request used.
func (c *newDomainRequest) annotateError(err error) error {
	p, ok := errors.AsType[*request.Error](err)
	if ok && p.Field == "domain" && c.fromDomain != "" {
		p.Field = "from"
	}
	if ok && p.Field == "keys" && len(c.importedKeys) > 0 {
		p.Field = "existing_keys"
	}
	if !ok || p.InvalidDomainReason != "" || p.Code != api.CodeInvalid || p.Field != "domain" && p.Field != "from" {
		return err
	}
	switch {
	case c.Name == "":
		p.InvalidDomainReason = api.ReasonInvalidName
	case c.AllowApexDelegation:
	case c.IsPublicSuffix:
		p.InvalidDomainReason = api.ReasonPublicSuffix
	case c.Mode == zone.ModeDelegated && c.Name == c.RegisteredDomain:
		p.InvalidDomainReason = api.ReasonApexDelegation
	}
	return p
}

func toCustomerNames(in *api.CNAMELabels) state.CustomerNames {
	return state.CustomerNames{DKIMSelectors: slices.Clone(in.DKIM), Bounce: in.Bounce, Tracking: in.Tracking}
}

// parseImportedKeys parses the private keys that take the place of generated ones. It accepts short
// keys: they are already in use, and replacing one could require the customer to add a new
// record.
func (c *newDomainRequest) parseImportedKeys(in []api.ExistingPrivateKey) error {
	if len(in) == 0 {
		return nil
	}
	seen := map[keys.Algorithm]bool{}
	for i, k := range in {
		pair, err := keys.ParsePrivate(string(k.PrivateKey))
		if err != nil {
			return request.InvalidField(request.IndexedField("existing_keys", i)+".private_key", "%s", err)
		}
		if seen[pair.Algorithm()] {
			return request.InvalidField(request.IndexedField("existing_keys", i), "more than one %s key: import only one per algorithm", pair.Algorithm())
		}
		seen[pair.Algorithm()] = true
		if err := keys.CheckSelector(k.Selector); err != nil {
			return request.InvalidField(request.IndexedField("existing_keys", i)+".selector", "%s", err)
		}
		c.importedKeys = append(c.importedKeys, importedInitialKey{k.Selector, pair})
		c.algorithmsToGenerate = slices.DeleteFunc(c.algorithmsToGenerate, func(a keys.Algorithm) bool { return a == pair.Algorithm() })
	}
	if len(c.algorithmsToGenerate) > 0 {
		return request.InvalidField("existing_keys", "the pool also signs with %s: import a key for that algorithm too, or import none", c.algorithmsToGenerate[0])
	}
	return nil
}

// An addDomainBuilder completes [state.AddDomain] commands with an ID and initial keys.
type addDomainBuilder struct{ Keyring Keyring }

// buildWithKeys is like buildWithoutGeneratedKeys, but also generates keys if none were imported.
func (b *addDomainBuilder) buildWithKeys(ctx context.Context, c newDomainRequest) (state.AddDomain, error) {
	command, err := b.buildWithoutGeneratedKeys(c)
	if err != nil || len(c.importedKeys) > 0 {
		return command, err
	}
	flow := request.FromContext(ctx).Caller.FairQueueFlow()
	command.Keys, err = b.Keyring.GenerateKeys(ctx, flow, command.ID, c.algorithmsToGenerate, false)
	if err != nil {
		return command, keyGenerationError(c.Name, err)
	}
	return command, nil
}

// buildWithoutGeneratedKeys returns the command for c with an ID and the sealed imported keys. It
// generates no keys.
func (b *addDomainBuilder) buildWithoutGeneratedKeys(c newDomainRequest) (state.AddDomain, error) {
	command := c.AddDomain
	var err error
	if command.ID == (state.ID{}) {
		// An imported ID is already in the customer's DNS and must be kept.
		if command.ID, err = b.Keyring.NewDomainID(c.Name, c.Tenant); err != nil {
			return command, fmt.Errorf("generate domain ID: %w", err)
		}
	}
	for i, k := range c.importedKeys {
		key, err := b.Keyring.SealImportedKey(command.ID, k.pair)
		if err != nil {
			return command, request.InvalidField(request.IndexedField("existing_keys", i), "%s", err)
		}
		command.ImportedKeys = append(command.ImportedKeys, state.ImportedKey{Selector: k.selector, Key: key})
	}
	return command, nil
}

// keyGenerationError converts a failure to generate keys into the error for the caller. After a
// timeout, it tells the caller that nothing has changed and to try again.
func keyGenerationError(n zone.Name, err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return request.Errorf(http.StatusServiceUnavailable, api.CodeNoKeys, "",
			"timed out generating a key for %s; this attempt changed nothing; try again", n.Host()).WithHeader("Retry-After", "5")
	}
	return fmt.Errorf("generate keys for %s: %w", n, err)
}

func parseMode(mode api.DomainMode) (zone.Mode, error) {
	switch mode {
	case api.ModeDelegated:
		return zone.ModeDelegated, nil
	case api.ModeCNAME:
		return zone.ModeCNAME, nil
	}
	return 0, request.InvalidField("mode", "invalid mode %q: use delegated or cname", request.TruncateInput(string(mode)))
}

func parseTargets(in api.CNAMETargets) (state.BoundTargets, error) {
	var out state.BoundTargets
	var err error
	for i, text := range in.DKIM {
		var n zone.Name // stays empty if authd is to choose the target
		if text != "" {
			if n, err = request.ParseHost(request.IndexedField("cname_targets.dkim", i), text); err != nil {
				return out, err
			}
		}
		out.Keys = append(out.Keys, n)
	}
	for _, t := range []struct {
		field, text string
		to          *zone.Name
	}{
		{"cname_targets.bounce", in.Bounce, &out.Bounce}, {"cname_targets.tracking", in.Tracking, &out.Tracking}, {"cname_targets.dmarc", in.DMARC, &out.DMARC},
	} {
		if t.text == "" {
			continue
		}
		if *t.to, err = request.ParseHost(t.field, t.text); err != nil {
			return out, err
		}
	}
	return out, nil
}

// checkDMARCReportHosts rejects a DMARC policy that sends reports to a platform host that does not
// accept them, because receivers would not send any.
func checkDMARCReportHosts(st state.State, text string, isAdmin bool) error {
	if host, ok := st.PlatformConfig().UnauthorizedReportHost(text); ok && isAdmin {
		return request.InvalidField("dmarc_policy", "%s does not accept DMARC reports, so receivers would not send any: first add an MX record for it with authd record set", host.Host())
	} else if ok {
		return request.InvalidField("dmarc_policy", "%s does not accept DMARC reports: use your own report address, or get one from the platform's operator", host.Host())
	}
	return nil
}

package domains

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// importBatchSize is the number of items proposed in one log entry. It is small enough that
// applying them does not delay other writes.
const importBatchSize = 256

// MaxImportBodySize is the maximum size in bytes of the body of POST /v1/import.
const MaxImportBodySize = 64 << 20

// An importer adds many domains in one request.
type importer struct {
	*request.Writer
	keyring Keyring
}

func (im *importer) Register(routes *request.Routes) {
	op := request.Op("import-domains", "POST /v1/import", "Import domains in bulk",
		"Each item succeeds or is rejected independently. Existing ones are left alone, so it is safe to retry.",
		"Keys are generated later. Targets outside all platform zones are replaced.",
	)
	op.MaxBodyBytes = MaxImportBodySize
	// Items are validated one by one, so that a bad one does not fail the others. The strict
	// decoder still rejects a malformed body.
	op.SkipValidateBody = true
	routes.Register(op, im.importDomains)
}

func (im *importer) importDomains(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.ImportRequest
}) (*struct{ Body api.ImportBatchResult }, error) {
	if len(in.Body.Items) == 0 {
		return nil, request.InvalidField("items", "items is empty: include at least one domain")
	}
	out := &struct{ Body api.ImportBatchResult }{}
	out.Body.DryRun = in.Body.DryRun
	st := im.LocalNode.State()
	for items := range slices.Chunk(in.Body.Items, importBatchSize) {
		batch := im.plan(st, items, in.Body.DryRun)
		if err := ctx.Err(); err != nil {
			return nil, request.FromProposeError(err)
		}
		// Try the batch on a copy first, so that a rejected domain does not create or rename its tenant.
		next := batch.simulate(st)
		if commands, owners := batch.commands(st); len(commands) > 0 && !in.Body.DryRun {
			results, _, err := im.Propose(ctx, in.Reason, commands...)
			if err != nil {
				return nil, err
			}
			recordRejections(owners, commands, results)
		}
		if !in.Body.DryRun {
			next = im.LocalNode.State()
		}
		st = next
		for _, row := range batch {
			if err := row.report(st, &out.Body); err != nil {
				return nil, err
			}
		}
	}
	if in.Body.DryRun {
		return out, nil
	}
	// This also waits for existing domains, whose own request may have lost its response.
	return out, im.AwaitPropagationIfRequested(ctx, in.WaitParam, st.Index())
}

// An importRow is an import item, and what has become of it.
type importRow struct {
	api.ImportItem
	command        state.AddDomain
	pairs          []*keys.Pair       // parsed from ExistingKeys
	foreignTargets state.BoundTargets // CNAME targets outside the platform zones
	existing       *state.Domain
	err            error            // why the item is invalid
	rejection      *apply.Rejection // of the state machine
}

type importBatch []*importRow

// plan validates the import items against st, and returns a row for each. The row of a valid item
// whose domain does not exist yet gets the complete command that adds it.
func (im *importer) plan(st state.State, items []api.ImportItem, dryRun bool) (batch importBatch) {
	seen := map[string]bool{}
	for _, item := range items {
		row := &importRow{ImportItem: item}
		batch = append(batch, row)
		if row.err = row.parse(st); row.err != nil {
			continue
		}
		row.existing = row.find(st)
		if row.existing == nil && !row.command.Recovered {
			if row.err = checkNewDomainDepth(st, row.command); row.err != nil {
				continue
			}
		}
		key := item.Tenant + " " + row.command.Name.Host()
		keyWithMode := key + " " + string(ModeName(row.command.Mode))
		repeatsName := seen[key] && !row.command.Recovered
		isRepeated := seen[keyWithMode] || repeatsName
		isInEarlierBatch := dryRun && row.existing != nil && row.find(im.LocalNode.State()) == nil
		switch {
		case isRepeated || isInEarlierBatch:
			row.err = request.Conflict("domain",
				"%s appears more than once for tenant %s in this import",
				request.TruncateInput(item.Domain), request.TruncateInput(item.Tenant))
		case row.existing == nil:
			seen[key], seen[keyWithMode] = true, true
			row.err = row.seal(im.keyring)
		}
	}
	return batch
}

// commands returns the commands that add the new, valid domains of b, and add or rename their
// tenants. owners[i] is the row for which commands[i] was made.
func (b importBatch) commands(st state.State) (commands []state.Command, owners importBatch) {
	seen := map[string]bool{}
	for _, row := range b {
		if row.err != nil || row.rejection != nil || row.existing != nil {
			continue
		}
		switch t, exists := st.Accounts().Tenant(row.Tenant); {
		case seen[row.Tenant]:
		case !exists:
			commands = append(commands, accounts.AddTenant{ID: row.Tenant, Name: cmp.Or(row.TenantName, row.Tenant)})
		case row.TenantName != "" && row.TenantName != t.Name:
			commands = append(commands, accounts.PatchTenant{ID: row.Tenant, Name: &row.TenantName})
		}
		seen[row.Tenant] = true
		commands = append(commands, row.command)
		for len(owners) < len(commands) {
			owners = append(owners, row)
		}
	}
	return commands, owners
}

// simulate returns the state that applying b to st would produce, and records the rejections.
func (b importBatch) simulate(st state.State) state.State {
	commands, owners := b.commands(st)
	next, results := request.StateAfter(st, cluster.Actor{}, commands)
	recordRejections(owners, commands, results)
	return next
}

// recordRejections stores in each import row the reason why the state machine rejected its domain,
// if it did. owners[i] is the row of commands[i], whose result is results[i]. If the command for
// the row's tenant was rejected, the row gets that reason instead.
func recordRejections(owners importBatch, commands []state.Command, results []state.Result) {
	ofTenant := map[string]*apply.Rejection{}
	for i, row := range owners {
		r := results[i].Rejection
		if _, isDomain := commands[i].(state.AddDomain); isDomain {
			row.rejection = cmp.Or(ofTenant[row.Tenant], r)
		} else if r != nil {
			ofTenant[row.Tenant] = new(*r)
			ofTenant[row.Tenant].Field = "tenant"
		}
	}
}

// report adds the outcome of row to out. st is the state after its batch.
func (row *importRow) report(st state.State, out *api.ImportBatchResult) error {
	if row.rejection != nil {
		// A concurrent request may have added the domain.
		if row.existing = row.find(st); row.existing == nil || out.DryRun {
			row.err = request.FromRejection(row.rejection)
		}
	}
	if c := &row.command; row.err == nil && row.existing != nil && c.Recovered && row.existing.ID != c.ID {
		const format = "%s exists with the ID %s: if the customer's records contain %s, purge that domain first"
		row.err = request.Conflict("id", format, row.existing.Name.Host(), row.existing.ID, c.ID)
	}
	result := api.ImportResult{Line: row.Line, Tenant: row.Tenant, Domain: row.Domain}
	switch {
	case row.err != nil:
		p := request.AsClientError(row.err)
		if p == nil {
			return row.err
		}
		if p.Field == "keys" {
			p.Field = "existing_keys"
		}
		out.RejectedCount++
		result.Status = "rejected"
		result.Problem = &p.Problem
	case row.existing != nil:
		out.ExistingCount++
		result.Status = "exists"
		result.DomainID = row.existing.ID.String()
		result.DifferingFields = row.differingFields(row.existing)
		result.RecordsToChange = recordsToChange(row.existing, row.foreignTargets, false)
	default:
		out.AddedCount++
		result.Status = "added"
		id := row.command.ID
		if d := row.find(st); d != nil { // it may have been deleted since
			id = d.ID
			result.RecordsToChange = recordsToChange(d, row.foreignTargets, out.DryRun)
		}
		if !out.DryRun {
			result.DomainID = id.String()
		}
	}
	out.Results = append(out.Results, result)
	return nil
}

// find returns the domain that row's tenant already has under row's name, or nil. An import lists
// each customer's domain once, so a domain in the other mode matches too. But a row with an ID
// recovers a domain of a lost cluster, which may have had the name in both modes, so such a row
// matches only its own mode.
func (row *importRow) find(st state.State) *state.Domain {
	c := &row.command
	if c.Recovered {
		return findExact(st, c.Tenant, c.Name, c.Mode)
	}
	d := cmp.Or(
		findExact(st, c.Tenant, c.Name, c.Mode),
		findExact(st, c.Tenant, c.Name, zone.ModeCNAME),
		findExact(st, c.Tenant, c.Name, zone.ModeDelegated),
	)
	if d == nil && row.Mode == "" {
		return findExisting(st, c.Tenant, c.Name, "")
	}
	return d
}

// differingFields returns the fields of row that are set and differ from d, with d's values.
func (row *importRow) differingFields(d *state.Domain) map[string]string {
	fields := map[string]string{}
	compare := func(field, given, current string) {
		if differs(given, current) {
			fields[field] = current
		}
	}
	compare("mode", string(row.Mode), string(ModeName(d.Mode)))
	compare("pool", row.Pool, d.Pool)
	compare("dmarc_policy", row.DMARCPolicy, d.DMARC)
	if row.SigningScope != "" {
		compare("signing_scope", row.command.SigningScope.Host(), d.SigningScope().Host())
	}
	if len(row.FromDomains) > 0 {
		join := func(names []dnsdata.Name) string {
			return strings.Join(slices.Sorted(slices.Values(hostNames(names))), " ")
		}
		compare("from_domains", join(row.command.FromNames), join(d.FromNames))
	}
	names := row.command.CustomerNames
	compare("dkim_selectors", strings.Join(names.DKIMSelectors, " "), strings.Join(d.CustomerNames.DKIMSelectors, " "))
	if differs(names.Bounce, d.CustomerNames.Bounce) {
		fields["return_path_domain"] = d.ReturnPathDomain().Host()
	}
	if differs(names.Tracking, d.CustomerNames.Tracking) {
		fields["tracking_domain"] = d.TrackingDomain().Host()
	}
	if current := row.keyInPlaceOfOwn(d); current != "" {
		fields["existing_keys"] = current
	}
	return fields
}

// keyInPlaceOfOwn compares the private keys in an import row with those of d, the domain that
// already exists for that row. If they differ, it returns a phrase for what d has instead, such as
// "a different key". An import adds no key to an existing domain, so the client must learn that its
// key was dropped.
//
// It returns "" if the row has no key, or if an earlier import may have given the row's keys to d.
// That includes an imported domain that now signs with a generated key, because a finished import
// may be repeated after a rotation.
func (row *importRow) keyInPlaceOfOwn(d *state.Domain) string {
	switch {
	case len(row.pairs) == 0:
		return ""
	case d.WasNeverVerified():
		return "none, because the domain is pending"
	case !d.Imported:
		return "generated by authd"
	}
	for _, s := range d.SigningKeys() {
		for i, pair := range row.pairs {
			switch {
			case !s.Key.Imported || s.Key.Algorithm() != pair.Algorithm():
			case s.Key.Payload != pair.Payload():
				return "a different key"
			case s.Selector != row.ExistingKeys[i].Selector:
				return "the same key, with the selector " + s.Selector
			}
		}
	}
	return ""
}

// parse validates the item, and builds its command except for new IDs and keys.
func (row *importRow) parse(st state.State) (err error) {
	if row.Tenant == "" {
		return request.InvalidField("tenant", "tenant is required")
	}
	pool, r := st.ChoosePool(cmp.Or(row.Pool, st.TenantPool(row.Tenant)), row.Tenant, accounts.RoleAdmin)
	if r != nil {
		return request.FromRejection(r)
	}
	var name dnsdata.Name
	switch row.Mode {
	case "":
		name, err = parseFromDomain("domain", row.Domain)
	case api.ModeCNAME, api.ModeDelegated:
		name, err = request.ParseMailDomain("domain", row.Domain)
	default:
		const format = "invalid mode %q: use delegated or cname"
		err = request.InvalidField("mode", format, request.TruncateInput(string(row.Mode)))
	}
	if err = cmp.Or(err, checkDMARCPolicy(st, row.DMARCPolicy)); err != nil {
		return err
	}
	row.command = newAddCommand(name, row.Mode, row.Tenant, pool.ID)
	c := &row.command
	c.Imported = true
	c.DMARC = row.DMARCPolicy
	c.AllowApexDelegation = row.AllowApexDelegation
	if row.Mode == "" {
		c.FromNames = []dnsdata.Name{name}
	}
	row.lowerSelectors()
	c.CustomerNames.DKIMSelectors = row.DKIMSelectors
	if err := setChosenHosts(c, row.ChosenHosts); err != nil {
		return err
	}
	if row.CNAMETargets != nil {
		if c.BoundTargets, row.foreignTargets, err = parseTargets(st, *row.CNAMETargets); err != nil {
			return err
		}
	}
	if row.SigningScope != "" {
		if len(row.ExistingKeys) == 0 {
			return request.InvalidField("signing_scope", "signing_scope can be set only together with "+
				"existing_keys; otherwise it is determined by the customer's DNS")
		}
		if c.SigningScope, err = request.ParseHost("signing_scope", row.SigningScope); err != nil {
			return err
		}
	}
	if err := row.parseFromNames(); err != nil {
		return err
	}
	if row.ID != "" {
		c.Recovered = true
		if c.ID, err = state.ParseID(row.ID); err != nil {
			return request.InvalidField("id", "%s", err)
		}
	}
	return row.parseKeys(pool.RotationPolicy.Algorithms)
}

// lowerSelectors converts the selectors of row to lower case. Some mail servers, such as Postal, choose
// selectors with capitals. DNS ignores case, so receivers still find the customer's records.
func (row *importRow) lowerSelectors() {
	for i, selector := range row.DKIMSelectors {
		row.DKIMSelectors[i] = strings.ToLower(selector)
	}
	for i, k := range row.ExistingKeys {
		row.ExistingKeys[i].Selector = strings.ToLower(k.Selector)
	}
}

// parseFromNames sets the From names of the row's command. An imported key already signs mail,
// which should not have to wait for a DNS check. So if the row has keys and From names, its signing
// scope defaults to the highest of those names that contains the domain. If it has a scope above
// the domain but no From names, they default to the domain and that scope.
func (row *importRow) parseFromNames() error {
	c := &row.command
	if len(row.FromDomains) == 0 {
		if top := c.SigningScope; top != "" && top != c.Name && c.Name.In(top) && top.In(c.RegisteredDomain) {
			c.FromNames = []dnsdata.Name{c.Name, top}
		}
		return nil
	}
	if n := len(row.FromDomains); n > health.MaxFromNames {
		return request.InvalidField("from_domains", "got %d names, want at most ten, and ten wildcards", n)
	}
	c.FromNames = nil
	top := c.Name
	for i, text := range row.FromDomains {
		name, err := request.ParseFromName(apply.IndexedField("from_domains", i), text)
		if err != nil {
			return err
		}
		c.FromNames = append(c.FromNames, name)
		if top.In(name.WithoutWildcard()) {
			top = name.WithoutWildcard()
		}
	}
	if len(row.ExistingKeys) > 0 {
		c.SigningScope = cmp.Or(c.SigningScope, top)
	}
	return checkFromNamesLen(c.FromNames, nil)
}

// parseKeys parses the private keys, which must cover all algorithms or none. It accepts short
// keys: they are already in use, and replacing one could require a new record of the customer.
func (row *importRow) parseKeys(algorithms []keys.Algorithm) error {
	seen := map[keys.Algorithm]bool{}
	for i, k := range row.ExistingKeys {
		field := apply.IndexedField("existing_keys", i)
		if len(k.PrivateKey) > 16<<10 {
			return request.InvalidField(field+".private_key", "private key is longer than 16 KiB")
		}
		pair, err := keys.ParsePrivate(string(k.PrivateKey))
		if err != nil {
			return request.InvalidField(field+".private_key", "%s", err)
		}
		if seen[pair.Algorithm()] {
			return request.InvalidField(field, "more than one %s key: import only one per algorithm", pair.Algorithm())
		}
		if err := keys.CheckSelector(k.Selector); err != nil {
			return request.InvalidField(field+".selector", "%s", err)
		}
		seen[pair.Algorithm()] = true
		row.pairs = append(row.pairs, pair)
	}
	for _, a := range algorithms {
		if len(seen) > 0 && !seen[a] {
			const format = "the pool also signs with %s: import a key for that algorithm too, or import none"
			return request.InvalidField("existing_keys", format, a)
		}
	}
	return nil
}

// seal gives the command an ID and the imported keys.
func (row *importRow) seal(keyring Keyring) (err error) {
	c := &row.command
	if !c.Recovered {
		if c.ID, err = keyring.NewID(); err != nil {
			return fmt.Errorf("generate domain ID: %w", err)
		}
	}
	for i, pair := range row.pairs {
		key, err := keyring.SealImportedKey(c.ID, pair)
		if err != nil {
			return request.InvalidField(apply.IndexedField("existing_keys", i), "%s", err)
		}
		c.ImportedKeys = append(c.ImportedKeys, state.ImportedKey{Selector: row.ExistingKeys[i].Selector, Key: key})
	}
	return nil
}

// parseTargets divides CNAME targets into those in a platform zone and foreign ones. authd cannot
// serve the latter, so the domain gets new targets, and the customer must change those records.
func parseTargets(st state.State, in api.CNAMETargets) (own, foreign state.BoundTargets, err error) {
	parse := func(field, text string) (own, foreign dnsdata.Name) {
		if text == "" || err != nil {
			return "", ""
		}
		own, err = request.ParseHost("cname_targets."+field, text)
		if err == nil && st.PlatformConfig().EnclosingZone(own) != nil {
			return own, ""
		}
		return "", own
	}
	for i, text := range in.DKIM {
		o, f := parse(apply.IndexedField("dkim", i), text)
		own.Keys = append(own.Keys, o)
		foreign.Keys = append(foreign.Keys, f)
	}
	own.Bounce, foreign.Bounce = parse("bounce", in.Bounce)
	own.Tracking, foreign.Tracking = parse("tracking", in.Tracking)
	own.DMARC, foreign.DMARC = parse("dmarc", in.DMARC)
	return own, foreign, err
}

// recordsToChange returns the customer's records that point to another provider's names.
func recordsToChange(d *state.Domain, foreign state.BoundTargets, dryRun bool) (list []api.RecordToChange) {
	for _, r := range d.CustomerRecords() {
		var oldTarget dnsdata.Name
		switch r.Purpose {
		case state.PurposeDKIM:
			if i := int(r.Subject - health.KeyRecord(0)); i < len(foreign.Keys) {
				oldTarget = foreign.Keys[i]
			}
		case state.PurposeBounce:
			oldTarget = foreign.Bounce
		case state.PurposeTracking:
			oldTarget = foreign.Tracking
		case state.PurposeDMARC:
			oldTarget = foreign.DMARC
		}
		if oldTarget == "" {
			continue
		}
		c := api.RecordToChange{Name: r.Owner.Host(), Type: r.Type, OldValue: oldTarget.String(), NewValue: r.Value}
		if dryRun {
			c.NewValue = "" // it contains a meaningless ID
		}
		list = append(list, c)
	}
	return list
}

package domains

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// maxKeyImportAttempts limits how often an imported key is sealed and proposed. An attempt fails if
// a concurrent rotation step takes the key ID for which the key was sealed.
const maxKeyImportAttempts = 3

func (h *keyHandler) registerImportKey(routes *request.Routes) {
	op := huma.Operation{
		OperationID: "import-key", Method: http.MethodPost, Path: "/v1/domains/{domain}/keys", Tags: []string{"Keys"},
		Summary: "Import a private key, or publish the public key of an external signer",
		Description: "Importing a private key requires the `admin` scope. The key replaces the current standby key, and is subject to the same " +
			"checks and delay as a generated key. Rotate the domain to activate it. A public key is published and monitored, but is " +
			"never used for signing or delivered to signers. In CNAME mode it occupies a slot, and rotation is manual until it is revoked. " +
			"Returns 422 for a weak key, and 409 for a key that the domain or another tenant already has.",
		DefaultStatus: http.StatusCreated,
	}
	request.Register(routes, op, request.AccessOwnTenant, h.importKey)
}

func (h *keyHandler) importKey(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	Body api.ImportKeyRequest
}) (*domainResponse, error) {
	d, err := request.FromContext(ctx).FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if in.Body.PrivateKey != "" && !request.FromContext(ctx).Caller.IsAdmin() {
		return nil, request.Forbidden("private_key", "only an admin can import a private key: let authd generate the next key, or send the public key of an external signer")
	}
	if _, done, err := h.PreviousIdempotentResult(ctx, in.WaitParam); done {
		return domainResponseAfterWrite(h.Writer, d.ID, err)
	}
	key, err := parseImportedKey(in.Body, d)
	if err != nil {
		return nil, err
	}
	for attempt := 1; ; attempt++ {
		nextID := d.Ring().NextID
		command, err := h.importKeyCommand(d, key)
		if err != nil {
			return nil, err
		}
		_, err = h.Write(ctx, in.WaitParam, in.Body.Reason, command)
		if err == nil {
			return domainResponseAfterWrite(h.Writer, d.ID, nil)
		}
		current, ok := h.replica.State().Domain(d.ID)
		if !ok || current.Ring().NextID == nextID || attempt == maxKeyImportAttempts {
			return nil, err
		}
		d = current
	}
}

// An importedKey is a key supplied by the caller: either a key pair or only a public key.
type importedKey struct {
	pair     *keys.Pair
	public   keys.PublicKey
	selector string
}

func (k importedKey) algorithm() keys.Algorithm {
	if k.pair != nil {
		return k.pair.Algorithm()
	}
	return k.public.Algorithm
}

// parseImportedKey parses the key in a request and does the validation that does not depend on the
// state machine.
func parseImportedKey(body api.ImportKeyRequest, d *state.Domain) (k importedKey, err error) {
	hasPrivate := strings.TrimSpace(string(body.PrivateKey)) != ""
	hasPublic := strings.TrimSpace(body.PublicKey) != ""
	switch {
	case hasPrivate == hasPublic:
		return k, request.InvalidField("private_key", "set exactly one of private_key and public_key (for an external signer)")
	case hasPrivate:
		if k.pair, err = keys.ParsePrivate(string(body.PrivateKey)); err != nil {
			return k, request.InvalidField("private_key", "%s", err)
		}
		if err := k.pair.CheckNewKeySize(); err != nil {
			return k, request.InvalidField("private_key", "%s", err)
		}
	default:
		if k.public, err = keys.ParsePublic(body.PublicKey); err != nil {
			return k, request.InvalidField("public_key", "%s", err)
		}
		if d.Mode == zone.ModeCNAME && body.Selector != "" {
			// A mail vendor chose the selector and the key size, so the size is not checked.
			k.selector, err = wildcardSlot(d, body.Selector)
			return k, err
		}
		if err := k.public.CheckNewKeySize(); err != nil {
			return k, request.InvalidField("public_key", "%s", err)
		}
	}
	k.selector = body.Selector
	switch {
	case d.Mode == zone.ModeCNAME && body.Selector != "":
		return k, request.InvalidField("selector", "in cname mode, authd uses the next free selector: omit selector")
	case d.Mode == zone.ModeDelegated && hasPublic && body.Selector == "":
		return k, request.InvalidField("selector", "selector is required with a public key: set it to the selector that the external signer uses")
	case body.Selector != "":
		if err := keys.CheckSelector(body.Selector); err != nil {
			return k, request.InvalidField("selector", "%s", err)
		}
	}
	return k, nil
}

// wildcardSlot returns the slot that the customer's *._domainkey record points to. Receivers find
// the key for selector there, because the selector has no record of its own. It returns an error if
// the slot cannot be used that way.
func wildcardSlot(d *state.Domain, selector string) (string, error) {
	wildcard, ok := d.DKIMWildcardRecord()
	if !ok || slices.Contains(d.CustomerNames.DKIMSelectors, selector) {
		return "", request.InvalidField("selector", "receivers cannot resolve selector %q through *._domainkey.%s: omit selector to let authd choose one", request.TruncateInput(selector), d.Name.Host())
	}
	if !d.NeedsWildcard() {
		return "", request.InvalidField("selector", "selector %q resolves only through %s, but pool %s does not require that record from customers: "+
			"move the domain to a pool that does, or run: authd pool set %s --requires-dkim-wildcard", request.TruncateInput(selector), wildcard.Owner.Host(), d.Pool, d.Pool)
	}
	if k, used := d.Ring().KeyBySelector(d.SlotLabel(wildcard)); used && !k.PublicOnly && k.Stage == keys.Active {
		return "", request.Errorf(http.StatusConflict, api.CodeConflict, "selector",
			"authd's active key uses the selector that *._domainkey points to. Run authd rotate %s, then try again once the old key is revoked", d.Name.Host())
	}
	return d.SlotLabel(wildcard), nil
}

// importKeyCommand returns the command that imports k into d. It seals a private key for the key ID
// and selector that d's ring would assign to it.
func (h *keyHandler) importKeyCommand(d *state.Domain, k importedKey) (state.ImportKey, error) {
	command := state.ImportKey{Domain: d.ID}
	if k.pair == nil {
		command.Material = keys.Material{Algorithm: k.public.Algorithm, Selector: k.selector, Payload: k.public.Payload(), PublicOnly: true, Imported: true}
		return command, nil
	}
	now := request.ClusterTime(h.replica.State(), h.now())
	placement, err := d.Ring().NextImportIDAndSelector(k.algorithm(), false, now)
	if err != nil {
		return command, request.Errorf(http.StatusConflict, api.CodeTooEarly, "", "%s has no free selector for another %s key yet: %s", d.Name.Host(), k.algorithm(), err)
	}
	if placement.Selector == "" {
		placement.Selector = k.selector
	}
	command.Material, err = h.keyring.SealImportedKey(d.ID, placement.ID, placement.Selector, k.pair)
	if err != nil {
		return command, request.InvalidField("private_key", "%s", err)
	}
	return command, nil
}

// notRotatingReason explains why d's keys are not rotated on schedule, or returns "" if they are.
func notRotatingReason(d *state.Domain, ring keys.Ring) string {
	for _, k := range ring.Keys {
		switch {
		case !k.PublicOnly:
		case k.Stage == keys.Active:
			return "the private key of " + d.Selector(k) + " is held outside authd, and its signer would not learn of a new key; rotate manually"
		case k.Stage == keys.Standby && d.Mode == zone.ModeCNAME:
			return d.Selector(k) + " is an external key that occupies one of the three selectors; rotate manually, or revoke it"
		}
	}
	return ""
}

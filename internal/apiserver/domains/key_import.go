package domains

import (
	"context"
	"net/http"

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
		Summary: "Import a private key",
		Description: "The key replaces the current standby key, and is subject to the same checks and delay as a generated key. " +
			"Rotate the domain to activate it. " +
			"Returns 422 for a weak key, and 409 for a key that the domain or another tenant already has.",
		DefaultStatus: http.StatusCreated,
	}
	request.Register(routes, op, request.AccessAdmin, h.importKey)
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

// An importedKey is a private key supplied by the caller.
type importedKey struct {
	pair     *keys.Pair
	selector string
}

// parseImportedKey parses the key in a request and does the validation that does not depend on the
// state machine.
func parseImportedKey(body api.ImportKeyRequest, d *state.Domain) (k importedKey, err error) {
	if k.pair, err = keys.ParsePrivate(string(body.PrivateKey)); err != nil {
		return k, request.InvalidField("private_key", "%s", err)
	}
	if err := k.pair.CheckNewKeySize(); err != nil {
		return k, request.InvalidField("private_key", "%s", err)
	}
	k.selector = body.Selector
	switch {
	case d.Mode == zone.ModeCNAME && body.Selector != "":
		return k, request.InvalidField("selector", "in cname mode, authd uses the next free selector: omit selector")
	case body.Selector != "":
		if err := keys.CheckSelector(body.Selector); err != nil {
			return k, request.InvalidField("selector", "%s", err)
		}
	}
	return k, nil
}

// importKeyCommand returns the command that imports k into d. It seals a private key for the key ID
// and selector that d's ring would assign to it.
func (h *keyHandler) importKeyCommand(d *state.Domain, k importedKey) (state.ImportKey, error) {
	command := state.ImportKey{Domain: d.ID}
	now := request.ClusterTime(h.replica.State(), h.now())
	placement, err := d.Ring().NextImportIDAndSelector(k.pair.Algorithm(), now)
	if err != nil {
		return command, request.Errorf(http.StatusConflict, api.CodeTooEarly, "", "%s has no free selector for another %s key yet: %s", d.Name.Host(), k.pair.Algorithm(), err)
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

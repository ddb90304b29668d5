package setup

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/internal/domainconnect"
	"authd/keys"
	"authd/zone"
)

// The key that signs Domain Connect URLs is stored as a platform secret. The log entry that stores
// it also publishes its public key in a platform zone. Each new key gets a new name there, and the
// previous key stays published, so that URLs on open pages keep working.

// domainConnectSecretName is the name of the secret that holds the Domain Connect key.
const domainConnectSecretName = "get-domain-connect"

// A domainConnectKey is the decrypted key that signs Domain Connect URLs.
type domainConnectKey struct {
	Provider string    `json:"provider"` // the platform's own domain
	Zone     zone.Name `json:"zone"`     // the platform zone that publishes the key
	Number   int       `json:"number"`   // generation, which is part of the record's name
	Public   string    `json:"public"`
	Private  []byte    `json:"private"`
}

const (
	domainConnectKeyTTL = 300
	maxProviderIDLength = 64 // in characters; the limit of the public template repository
)

// domainConnectKeyLabel returns the label in the platform zone of the public key with the given
// number.
func domainConnectKeyLabel(number int) string { return "_dck" + strconv.Itoa(number) }

func (k domainConnectKey) view() api.DomainConnectSettings {
	return api.DomainConnectSettings{ProviderID: k.Provider, PublicKeyDNSName: domainConnectKeyLabel(k.Number) + "." + k.Zone.Host()}
}

func (h *oneClickHandler) registerDomainConnectRoutes(routes *request.Routes) {
	tags := []string{"Platform"}
	request.Register(routes, huma.Operation{
		OperationID: "get-domain-connect", Method: http.MethodGet, Path: "/v1/domain-connect", Tags: tags,
		Summary: "Get the platform's Domain Connect identity",
	}, func(context.Context, *struct{}) (*struct{ Body api.DomainConnectSettings }, error) {
		k, err := h.loadDomainConnectKey()
		if err != nil {
			return nil, err
		}
		return &struct{ Body api.DomainConnectSettings }{k.view()}, nil
	})
	request.Register(routes, huma.Operation{
		OperationID: "update-domain-connect", Method: http.MethodPut, Path: "/v1/domain-connect", Tags: tags,
		Summary:     "Generate a new key for signing Domain Connect URLs",
		Description: "The public key is published in a platform zone. The previous key remains published, and older keys are deleted.",
	}, h.setDomainConnect)
}

// loadDomainConnectKey decrypts the Domain Connect key. If there is none, it returns a
// [request.Error] with status 404.
func (h *oneClickHandler) loadDomainConnectKey() (domainConnectKey, error) {
	var k domainConnectKey
	plaintext, err := h.keyring.OpenSecret(domainConnectSecretName)
	if errors.Is(err, keyring.ErrNoSecret) {
		return k, request.NotFound("", "Domain Connect is not configured. To enable it, run: authd settings set --domain-connect-provider YOUR-DOMAIN")
	}
	if err != nil {
		return k, err
	}
	defer clear(plaintext)
	if err := json.Unmarshal(plaintext, &k); err != nil {
		return k, fmt.Errorf("decode Domain Connect key: %w", err)
	}
	return k, nil
}

func (h *oneClickHandler) setDomainConnect(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.DomainConnectSettings
}) (*struct{ Body api.DomainConnectSettings }, error) {
	provider, err := request.ParseHost("provider_id", in.Body.ProviderID)
	if err != nil {
		return nil, err
	}
	if len(provider.Host()) > maxProviderIDLength {
		return nil, request.InvalidField("provider_id", "%s is longer than %d characters", request.TruncateInput(provider.Host()), maxProviderIDLength)
	}
	done, err := h.AlreadyApplied(ctx, in.WaitParam, 2)
	if err == nil && !done {
		err = h.rotateDomainConnectKey(ctx, in.WaitParam, in.ReasonParam.Reason, provider.Host())
	}
	if err != nil {
		return nil, err
	}
	k, err := h.loadDomainConnectKey()
	if err != nil {
		return nil, err
	}
	return &struct{ Body api.DomainConnectSettings }{k.view()}, nil
}

// rotateDomainConnectKey generates, stores and publishes a new key, and removes the record of the
// key before the previous one.
func (h *oneClickHandler) rotateDomainConnectKey(ctx context.Context, wait request.WaitParam, reason, provider string) error {
	k := domainConnectKey{Provider: provider, Number: 1}
	previous, err := h.loadDomainConnectKey()
	if err == nil {
		k.Number = previous.Number + 1
	} else if _, ok := errors.AsType[*request.Error](err); !ok {
		return err
	}
	for p := range request.FromContext(ctx).State.PlatformConfig().AllZones() {
		k.Zone = p.Apex
		break
	}
	if k.Zone == "" {
		return request.Errorf(http.StatusConflict, api.CodeConflict, "", "there is no platform zone in which to publish the key. To add one, run: authd zone add NAME")
	}
	pair, err := keys.Generate(rand.Reader, keys.RSA)
	if err != nil {
		return fmt.Errorf("generate Domain Connect key: %w", err)
	}
	k.Public = pair.Payload()
	k.Private = pair.CompactPrivateKey()
	texts, err := domainconnect.PublicKeyRecords(pair.Signer().Public())
	if err != nil {
		return err
	}
	set, err := domainConnectKeyRecord(k.Zone, k.Number, texts)
	if err != nil {
		return err
	}
	plaintext, err := json.Marshal(k)
	if err != nil {
		return err
	}
	defer clear(plaintext)
	sealed, err := h.keyring.SealSecret(domainConnectSecretName, plaintext)
	if err != nil {
		return err
	}
	commands := []state.Command{nodes.PutSecret{Secret: sealed, Replace: true}, state.SetRecords{PlatformApex: k.Zone, RRsets: []zone.RRset{set}}}
	if old, err := domainConnectKeyRecord(previous.Zone, k.Number-2, nil); err == nil {
		if p, ok := request.FromContext(ctx).State.PlatformConfig().ZoneByApex(previous.Zone); ok && platform.ContainsRRset(p.Records, old) {
			commands = append(commands, state.SetRecords{PlatformApex: previous.Zone, RRsets: []zone.RRset{old}})
		}
	}
	if err := request.DryRun(request.FromContext(ctx).State, commands); err != nil {
		// If only the record were rejected, URLs would be signed with an unpublished key.
		return err
	}
	_, err = h.WriteAll(ctx, wait, reason, commands...)
	return err
}

// domainConnectKeyRecord returns the RRset that publishes a key. If texts is empty, it returns the
// empty RRset that deletes the record.
func domainConnectKeyRecord(apex zone.Name, number int, texts []string) (zone.RRset, error) {
	owner, err := apex.Child(domainConnectKeyLabel(number))
	if err != nil || len(texts) == 0 {
		return zone.RRset{Owner: owner, Type: zone.TypeTXT}, err
	}
	return zone.ParseRRset(owner, zone.TypeTXT, domainConnectKeyTTL, texts)
}

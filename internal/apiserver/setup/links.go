package setup

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"net/http"
	"time"

	"authd/api"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/state"
)

// Setup links are not stored. The secret of a link contains the domain's ID and the expiry time,
// and is signed with a key that all nodes share. A domain can therefore have any number of links,
// and a new link does not invalidate those that the customer already has.

const (
	linkKeyPurpose    = "set-up links" // argument to Keyring.DerivedKey
	linkExpiryOffset  = len(state.ID{})
	linkMACOffset     = linkExpiryOffset + 4
	linkSecretRawSize = linkMACOffset + 16
	// linkSecretLength is the length of a setup link's secret: 58 characters from a-z and 2-7. The
	// alphabet has no characters that mail programs mangle or that readers confuse.
	linkSecretLength = (linkSecretRawSize*8 + 4) / 5
)

// linkEncoding uses the same alphabet as domain IDs.
var linkEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// signedLinkSecret returns the signed secret of a link to d's setup page that is valid until
// expiresAt, in Unix seconds.
func signedLinkSecret(key [32]byte, d *state.Domain, expiresAt int64) string {
	b := binary.BigEndian.AppendUint32(d.ID[:], uint32(expiresAt))
	return linkEncoding.EncodeToString(append(b, linkMAC(key, b, d)...))
}

func linkMAC(key [32]byte, signed []byte, d *state.Domain) []byte {
	mac := hmac.New(sha256.New, key[:])
	mac.Write(signed)
	var separator [4]byte // part of the signature of the links that customers have
	if d.LinkVariant {
		separator[0] = 0xff
	}
	mac.Write(separator[:])
	mac.Write([]byte(d.Tenant))
	return mac.Sum(nil)[:linkSecretRawSize-linkMACOffset]
}

// IsLinkSecret reports whether text has the form of a link's secret.
func IsLinkSecret(text string) bool {
	_, _, ok := parseLinkSecret(text)
	return ok
}

// MayBeNewLink reports whether text, which is not a valid setup link secret in st, could be valid
// once this node has caught up. That is so if it is well formed, and its domain is not known to be
// purged.
func MayBeNewLink(st state.State, text string) bool {
	l, _, ok := parseLinkSecret(text)
	return ok && !st.IsTombstoned(l.Domain)
}

// parseLinkSecret decodes the secret of a link without verifying it. It reports false if text is
// malformed.
func parseLinkSecret(text string) (l request.SetupLink, raw []byte, ok bool) {
	if len(text) != linkSecretLength {
		return l, nil, false
	}
	raw, err := linkEncoding.DecodeString(text)
	if err != nil || len(raw) != linkSecretRawSize || linkEncoding.EncodeToString(raw) != text {
		// Re-encoding rejects nonzero trailing bits and line breaks, which the decoder ignores.
		return l, nil, false
	}
	copy(l.Domain[:], raw)
	l.ExpiresAt = int64(binary.BigEndian.Uint32(raw[linkExpiryOffset:]))
	return l, raw, true
}

// verifyLinkSecret verifies the secret of a link and returns the link and its domain. It returns
// the same error for a forged link as for a deleted domain. Only an authentic link yields the
// "expired" error.
func verifyLinkSecret(
	key [32]byte, st state.State, text string, now time.Time,
) (request.SetupLink, *state.Domain, *request.Error) {
	l, raw, ok := parseLinkSecret(text)
	d, exists := st.Domain(l.Domain)
	if !exists {
		d = &state.Domain{} // compute the MAC anyway, so that timing reveals nothing
	}
	if !ok {
		raw = make([]byte, linkSecretRawSize)
	}
	validMAC := hmac.Equal(raw[linkMACOffset:], linkMAC(key, raw[:linkMACOffset], d))
	switch {
	case !validMAC || !ok || !exists || d.State == state.DomainDeleting:
		return l, nil, request.Unauthorized()
	case now.Unix() >= l.ExpiresAt:
		p := request.Unauthorized()
		p.Code = api.CodeSetupLinkExpired
		p.Detail = "this setup link has expired: request a new one from the sender"
		return l, nil, p
	}
	return l, d, nil
}

// AuthenticateSetupLink returns the identity of a request that presents the link secret text.
func (a *API) AuthenticateSetupLink(st state.State, r *http.Request, text string) (request.Identity, *request.Error) {
	key, err := a.keyring.DerivedKey(linkKeyPurpose)
	if err != nil {
		if suppressed, ok := a.logLimiter.Allow(linkKeyPurpose); ok { // even a forged link gets here
			a.Logger.Error("cannot derive the key for setup links", "error", err, "suppressed", suppressed)
		}
		return request.Identity{}, request.NoLeader(time.Second,
			"this node cannot verify setup links right now: try again")
	}
	l, d, p := verifyLinkSecret(key, st, text, a.now())
	if p != nil {
		return request.Identity{}, p
	}
	if t, ok := st.Accounts().Tenant(d.Tenant); ok && t.Suspended {
		return request.Identity{}, request.Errorf(http.StatusForbidden, api.CodeTenantSuspended, "",
			"this account is suspended, so its domains cannot be set up: contact %s", platform.Appearance(st).Name)
	}
	id := request.SetupLinkActorPrefix + l.Domain.String()
	return request.Identity{
		ID:          id,
		Role:        "setup link",
		ActsFor:     state.TenantDomainFilter(d.Tenant),
		QuotaBucket: st.Accounts().QuotaBucket(d.Tenant),
		ClientAddr:  request.Source(r),
		SetupLink:   &l,
	}, nil
}

func (a *API) registerLinks(routes *request.Routes) {
	op := request.Op("add-setup-link", "POST /v1/domains/{domain}/setup-links",
		"Add a setup link for a domain",
		"Returns a secret URL of the domain's setup page, to send to the customer. Existing links remain valid.",
	)
	op.DefaultStatus = http.StatusCreated
	routes.Register(op, a.addLink)
}

func (a *API) addLink(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
	Body api.AddSetupLinkRequest
}) (*struct{ Body api.SetupLink }, error) {
	d, err := request.FromContext(ctx).FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	// The default expiry uses cluster time, because this node's clock may be wrong.
	command := state.AddSetupLink{Domain: d.ID}
	expiresAt, now := in.Body.ExpiresAt, a.now()
	if expiresAt != nil {
		latest := now.Add(state.MaxSetupLinkTTL * time.Second)
		if !expiresAt.After(now) || expiresAt.After(latest) {
			return nil, request.InvalidField("expires_at",
				"%s is in the past or too far in the future: a setup link must expire by %s",
				expiresAt.UTC().Format(time.RFC3339), latest.UTC().Format(time.RFC3339))
		}
		command.ExpiresAt = expiresAt.Unix()
	}
	language, err := request.ParseLanguage(a.catalog, in.Body.Language)
	if err != nil {
		return nil, err
	}
	if _, err := a.Write(ctx, in.WaitParam, in.Reason, command); err != nil {
		return nil, err
	}
	st := a.LocalNode.State()
	if d, _ = st.Domain(d.ID); d == nil {
		return nil, request.NotFound("domain", "the domain was deleted by another request")
	}
	link, err := a.SignedSetupLink(st, d, cmp.Or(command.ExpiresAt, st.Time()+state.DefaultSetupLinkTTL), language)
	return request.Reply(link), err
}

// SignedSetupLink returns a link to d's setup page that is valid until expiresAt, in Unix seconds.
func (a *API) SignedSetupLink(
	st state.State, d *state.Domain, expiresAt int64, language string,
) (api.SetupLink, error) {
	key, err := a.keyring.DerivedKey(linkKeyPurpose)
	if err != nil {
		return api.SetupLink{}, err
	}
	expiresAt = d.SetupLinkEnd(expiresAt)
	secret := signedLinkSecret(key, d, expiresAt)
	return api.SetupLink{
		Secret:    api.SecretString(secret),
		ExpiresAt: request.UnixTime(expiresAt),
		URL:       linkURL(st, secret, language),
	}, nil
}

// linkURL returns the URL of the setup page for secret. Without a language, the browser decides.
// It returns "" if the address of the setup pages is not configured.
func linkURL(st state.State, secret, language string) string {
	address := platform.Appearance(st).SetupBaseURL
	if address == "" {
		return ""
	}
	address += "/s/" + secret
	if language != "" {
		address += "?language=" + language
	}
	return address
}

package setup

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"sync"
	"time"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/internal/fairqueue"
	"authd/internal/web/domainconnect"
	"authd/state"
)

// A oneClickHandler lets customers have their DNS provider add the records, using the Domain
// Connect protocol.
type oneClickHandler struct {
	*request.Writer
	keyring        Keyring
	dnsChecker     *domains.DNSChecker
	providerFinder *domainconnect.Finder
	now            func() time.Time
	waitTimeout    time.Duration        // pageWaitTimeout; only tests change it
	querySlots     *fairqueue.Semaphore // limits the queries, whose duration customers control

	mu     sync.Mutex // guards offers and their fields
	offers map[offerKey]*offer
}

// template returns the template for d, or nil if one-click setup is off or d has custom names.
func (h *oneClickHandler) template(st state.State, d *state.Domain) *api.DomainConnectTemplate {
	a, err := h.newTemplateApplyRequest(st, d)
	if err != nil {
		return nil
	}
	return &a.Template
}

// newTemplateApplyRequest returns the Domain Connect template for d together with the values that
// the DNS provider needs to apply it.
func (h *oneClickHandler) newTemplateApplyRequest(st state.State, d *state.Domain) (domainconnect.ApplyRequest, error) {
	provider := st.Settings().DomainConnect.Provider
	keyZone, ok := st.PlatformConfig().FirstZone()
	if !ok || provider == "" {
		return domainconnect.ApplyRequest{}, errors.New("one-click setup is off")
	}
	brand := platform.Appearance(st)
	p := domainconnect.Platform{ProviderID: provider, Name: brand.Name, KeyDomain: keyZone.Apex.Host()}
	if u, err := url.Parse(brand.SetupBaseURL); err == nil {
		p.RedirectHost = u.Hostname()
	}
	return domainconnect.NewApplyRequest(p, cmp.Or(tenantDisplayName(st, d.Tenant), "account "+d.Tenant),
		domains.ViewDomain(st, d), d.CustomerZoneApex().Host())
}

// tenantDisplayName returns the tenant's name as shown to customers. It returns "" if the tenant
// has no name other than its ID, which would mean nothing to them.
func tenantDisplayName(st state.State, tenant string) string {
	t, ok := st.Accounts().Tenant(tenant)
	if !ok || t.Name == tenant {
		return ""
	}
	return domainconnect.SanitizeName(t.Name)
}

// canApplyTemplate reports whether the DNS provider would solve a problem of d by adding its
// records, and would delete no others in doing so.
func canApplyTemplate(d *api.Domain) bool {
	helps := false
	for _, r := range d.Records {
		if r.Fix == api.FixOther || r.Status == api.RecordUnknown {
			return false
		}
		helps = helps || r.Status != api.RecordFound
	}
	return helps && !slices.ContainsFunc(d.Problems, api.DomainProblem.IsAboutExistingRecords)
}

const (
	offerTTL             = 5 * time.Minute
	offerRetryDelay      = 30 * time.Second // after a failed query
	providerQueryTimeout = 20 * time.Second
	maxProviderQueries   = 1024 // at a time
)

type offerKey struct{ zone, serviceID string }

// An offer is a DNS provider's cached answer to whether it supports a template. An open page is
// loaded every few seconds.
type offer struct {
	settings  *domainconnect.Settings // nil unless the template is supported
	refreshAt time.Time
	done      <-chan struct{} // closed when pages should stop waiting for the running query
}

// findProvider returns the settings of the provider that can apply a, or nil if there is none or it
// does not answer in time.
func (h *oneClickHandler) findProvider(
	ctx context.Context, st state.State, tenant string, a domainconnect.ApplyRequest,
) *domainconnect.Settings {
	key, now := offerKey{a.Domain, a.Template.ServiceID}, h.now()
	bucket, reservedQuarters := request.TenantCapacityQuota(st.Accounts().QuotaBucket(tenant), tenant)
	reserve := reservedQuarters * h.querySlots.Limit() / 4

	h.mu.Lock()
	o := h.offers[key]
	if o == nil {
		evictIfFull(h.offers, func(o *offer) bool { return now.After(o.refreshAt) })
		o = &offer{}
		h.offers[key] = o
	}
	if !now.Before(o.refreshAt) && h.querySlots.TryAcquireLeavingReserve(reserve, bucket, 1) {
		ctx := context.WithoutCancel(ctx)
		waitCtx, stopWaiting := context.WithTimeout(ctx, h.waitTimeout)
		o.done = waitCtx.Done()
		o.refreshAt = now.Add(offerRetryDelay)
		go func() {
			defer stopWaiting()
			defer h.querySlots.Release(bucket, 1)
			settings, err := h.queryProvider(ctx, st, tenant, a)
			if err != nil {
				// The error may reveal the node's network, so only the operator sees it.
				h.Logger.Info("Domain Connect request to a DNS provider failed", "zone", a.Domain, "error", err)
				return
			}
			h.mu.Lock()
			defer h.mu.Unlock()
			o.settings = settings
			o.refreshAt = now.Add(offerTTL)
		}()
	}
	done := o.done
	h.mu.Unlock()

	if done != nil {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return o.settings
}

// queryProvider returns the settings of the DNS provider of a's zone, or nil if it does not support
// a's template. The DNS queries are charged to tenant.
func (h *oneClickHandler) queryProvider(
	ctx context.Context, st state.State, tenant string, a domainconnect.ApplyRequest,
) (*domainconnect.Settings, error) {
	ctx, cancel := context.WithTimeout(ctx, providerQueryTimeout)
	defer cancel()
	ctx, budget, err := h.dnsChecker.AcquireQueryBudget(ctx, st, tenant)
	if err != nil {
		return nil, err
	}
	defer budget.ReleaseAndCharge()
	settings, err := h.providerFinder.DiscoverSettings(ctx, a.Domain)
	if errors.Is(err, domainconnect.ErrNotSupported) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if supported, err := h.providerFinder.SupportsTemplate(ctx, settings, a.Template); !supported {
		return nil, err
	}
	return &settings, nil
}

// pageURL returns the one-click URL for d's setup page, or "" if the provider does not support the
// template that d needs.
func (h *oneClickHandler) pageURL(ctx context.Context, st state.State, d *state.Domain) string {
	a, err := h.newTemplateApplyRequest(st, d)
	if err != nil {
		return "" // it is off, or no template covers the domain's record names
	}
	provider := h.findProvider(ctx, st, d.Tenant, a)
	if provider == nil {
		return ""
	}
	returnURL := ""
	if address := platform.Appearance(st).SetupBaseURL; address != "" {
		key, err := h.keyring.DerivedKey(linkKeyPurpose)
		if err != nil {
			return ""
		}
		req := request.FromContext(ctx)
		returnURL = address + "/s/" + signedLinkSecret(key, d, req.Caller.SetupLink.ExpiresAt) + "/back"
		if req.AcceptLanguage != "" {
			returnURL += "?language=" + req.Language().Tag
		}
	}
	signed, err := h.signedURL(st, *provider, a, returnURL)
	if err != nil {
		h.Logger.Error("cannot sign the one-click URL for a setup page", "error", err)
	}
	return signed
}

// signedURL returns the signed URL at which the DNS provider applies a.
func (h *oneClickHandler) signedURL(
	st state.State, s domainconnect.Settings, a domainconnect.ApplyRequest, returnURL string,
) (string, error) {
	plaintext, err := h.keyring.OpenSecret(state.DomainConnectSecretName)
	if err != nil {
		return "", fmt.Errorf("decrypt Domain Connect key: %w", err)
	}
	defer clear(plaintext)
	key, err := x509.ParsePKCS1PrivateKey(plaintext)
	if err != nil {
		return "", fmt.Errorf("decode Domain Connect key: %w", err)
	}
	return domainconnect.Key{Host: st.Settings().DomainConnect.KeyLabel(), Private: key}.SignedURL(s, a, returnURL)
}

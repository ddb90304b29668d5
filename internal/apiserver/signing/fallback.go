package signing

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

const (
	// fromRewriteCreateTimeout is how long a key request waits for its tenant's fallback domain to
	// be created.
	fromRewriteCreateTimeout = 3 * time.Second
	// fromRewriteCreateRetryDelay is the delay after a failed attempt to create a fallback domain.
	fromRewriteCreateRetryDelay = 10 * time.Second
)

// A fromRewriteDomainCreator creates fallback domains, from which a tenant can send until its
// customer has added the DNS records. Key requests do not otherwise write to the Raft log, so a
// node creates only one domain at a time. Each tenant needs only one.
type fromRewriteDomainCreator struct {
	*request.Writer
	generateInitialKeys func(context.Context, state.AddDomain, []keys.Algorithm) (state.AddDomain, error)
	now                 func() time.Time

	mu      sync.Mutex // held while a domain is created; guards retryAt
	retryAt time.Time  // earliest time of the next attempt; zero after a success
}

// fromRewriteDomainForSender returns the fallback domain that s can use in place of its customer's
// domain. It returns false if there is none, if the request does not identify a tenant, or if it
// uses a tenant's own token, which never gets the keys of a fallback domain.
func fromRewriteDomainForSender(req *request.Request, st state.State, s state.DomainFilter) (fallback state.FromRewriteDomain, ok bool) {
	if req.Caller.Tenant != "" || s.Tenant == "" {
		return fallback, false
	}
	fallback, ok = st.FromRewriteDomainFor(s.Tenant)
	return fallback, ok && s.AllowsPool(cmp.Or(fallback.Domain, fallback.BaseDomain).Pool)
}

// addFromRewriteDomain adds the tenant's fallback domain and its keys to out if neither DKIM nor
// SPF would align with the requested From: domain. It creates the domain if necessary.
func (h *keyHandler) addFromRewriteDomain(ctx context.Context, req *keyRequest, out *api.SigningDocument, s state.DomainFilter) {
	fallback, ok := fromRewriteDomainForSender(req.Request, req.State, s)
	if !ok || out.DKIMAligns || out.SPFAligns {
		return
	}
	if fallback.Domain == nil {
		h.fromRewriteCreator.create(ctx, fallback, s.Tenant)
		if fallback, ok = fromRewriteDomainForSender(req.Request, h.replica.State(), s); !ok || fallback.Domain == nil {
			out.NoKeyReason = strings.TrimPrefix(out.NoKeyReason+"; the tenant's fallback domain has not been added yet: retry in a minute", "; ")
			return
		}
	}
	doc := api.SigningDocument{Selectors: []api.SigningKey{}}
	if err := h.fillSigningDocument(req, &doc, fallback.Domain); err != nil {
		h.logger.Warn("cannot deliver keys of fallback domain", "domain", fallback.Name.Host(), "error", err)
		return
	}
	out.RewriteFrom = &doc
}

// create adds the fallback domain for tenant, unless another one is being created. After a failure,
// it does nothing for fromRewriteCreateRetryDelay.
func (c *fromRewriteDomainCreator) create(ctx context.Context, fallback state.FromRewriteDomain, tenant string) {
	if !c.mu.TryLock() {
		return
	}
	defer c.mu.Unlock()
	if c.now().Before(c.retryAt) {
		return
	}
	c.retryAt = c.now().Add(fromRewriteCreateRetryDelay)
	pool, ok := request.FromContext(ctx).State.PlatformConfig().Pool(fallback.BaseDomain.Pool)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, fromRewriteCreateTimeout)
	defer cancel()
	command, err := c.generateInitialKeys(ctx, state.AddDomain{
		Name: fallback.Name, Mode: zone.ModeDelegated, SendingTenant: tenant, Tenant: fallback.BaseDomain.Tenant, Pool: fallback.BaseDomain.Pool, DMARC: state.FromRewriteDMARCPolicy, RegisteredDomain: fallback.BaseDomain.RegisteredDomain, PurchasedDomain: fallback.BaseDomain.PurchasedDomain,
	}, pool.RotationPolicy.Algorithms)
	if err == nil {
		_, err = c.Write(ctx, request.WaitParam{Wait: "propagated"}, "fallback domain for tenant "+tenant+" until the customer adds the DNS records", command)
	}
	if err != nil {
		c.Logger.Warn("cannot create fallback domain", "domain", fallback.Name.Host(), "tenant", tenant, "error", err)
		return
	}
	c.retryAt = time.Time{}
}
